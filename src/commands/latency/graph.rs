//! LATENCY GRAPH: draws samples as text. Each sample is a column of up to four rows. The age of the
//! sample is below the column.

use clients::observe::latency::Series;

const COLUMNS: usize = 80;
const ROWS: usize = 4;
/// The characters for the top of a column, from low to high.
const LEVELS: [char; 3] = ['_', 'o', '#'];
/// The character for the rows below the top of a column.
const PASSED: char = '|';
/// The number of different heights that a column can show.
const STEPS: usize = ROWS * LEVELS.len();

/// One sample: the height of its column, and its age.
struct Column {
    step: usize,
    label: String,
}

/// Draws a series, which must have at least one sample.
pub(super) fn render(series: &Series, now_seconds: u64) -> String {
    let samples: Vec<_> = series.samples().collect();
    let low = samples.iter().map(|sample| sample.ms).min().unwrap_or(0);
    let high = samples.iter().map(|sample| sample.ms).max().unwrap_or(0);
    let mut text = format!(
        "{} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        series.event,
        series.max_ms,
        "-".repeat(COLUMNS)
    );

    let span = (high - low).max(1);
    let columns: Vec<Column> = samples
        .iter()
        .map(|sample| {
            let relative = u128::from(sample.ms - low) * STEPS as u128 / u128::from(span);
            let age = now_seconds.saturating_sub(sample.unix_seconds);
            Column { step: (relative as usize).min(STEPS - 1), label: age_label(age) }
        })
        .collect();

    for (index, part) in columns.chunks(COLUMNS).enumerate() {
        if index > 0 {
            text.push('\n');
        }
        draw(&mut text, part);
    }
    text
}

/// Draws the columns from the top row down, and then their labels, which read vertically.
fn draw(text: &mut String, columns: &[Column]) {
    for row in (0..ROWS).rev() {
        push_line(text, columns, |column| match column.step.checked_sub(row * LEVELS.len()) {
            Some(level) => LEVELS.get(level).copied().unwrap_or(PASSED),
            None => ' ',
        });
    }
    push_line(text, columns, |_| ' ');
    let longest = columns.iter().map(|column| column.label.len()).max().unwrap_or(0);
    for place in 0..longest {
        push_line(text, columns, |column| {
            column.label.as_bytes().get(place).map_or(' ', |&byte| char::from(byte))
        });
    }
}

fn push_line(text: &mut String, columns: &[Column], show: impl Fn(&Column) -> char) {
    text.extend(columns.iter().map(show));
    text.push('\n');
}

/// Returns an age in its largest unit.
fn age_label(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use clients::observe::latency::{LatencyMonitor, LatencySample};

    use super::*;

    fn series(samples: &[(u64, u64)]) -> LatencyMonitor {
        let mut monitor = LatencyMonitor::default();
        for &(unix_seconds, ms) in samples {
            monitor.add("command", LatencySample { unix_seconds, ms });
        }
        monitor
    }

    #[test]
    fn a_higher_latency_has_a_higher_column() {
        let monitor = series(&[(1000, 300), (1001, 400), (1070, 500)]);
        let graph = render(monitor.get(b"command").unwrap(), 1070);
        let expected = format!(
            "command - high 500 ms, low 300 ms (all time high 500 ms)\n{}\n\
             \x20 #\n _|\n ||\n_||\n   \n110\nmms\n",
            "-".repeat(80)
        );
        assert_eq!(graph, expected);
    }

    #[test]
    fn ages_have_one_unit() {
        assert_eq!(
            [0, 59, 60, 3599, 3600, 86_399, 86_400].map(age_label),
            ["0s", "59s", "1m", "59m", "1h", "23h", "1d"]
        );
    }

    #[test]
    fn long_series_are_drawn_in_parts() {
        let samples: Vec<_> = (1..=100).map(|n| (n, 7)).collect();
        let monitor = series(&samples);
        let graph = render(monitor.get(b"command").unwrap(), 100);
        let widths: Vec<_> = graph.lines().skip(2).map(str::len).collect();
        assert_eq!(widths, [[80; 8].as_slice(), &[0], &[20; 8]].concat());
    }
}
