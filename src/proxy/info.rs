//! Combines the INFO replies of all primaries, so that the fields about the data describe the whole
//! cluster. All other fields describe the proxy node.

use std::collections::BTreeMap;

use base::numbers::bytes_to_human;
use base::resp::Encoded;

use super::join::text_of;

/// How the primaries' values of a field become one.
#[derive(Clone, Copy)]
enum Total {
    Sum,
    /// A sum of limits, in which 0 stands for no limit.
    Limit,
    Min,
    Max,
    /// `ok` if all values are.
    Status,
}

impl Total {
    fn of_field(name: &str) -> Option<Total> {
        Some(match name {
            "used_memory"
            | "used_memory_rss"
            | "used_memory_peak"
            | "used_memory_overhead"
            | "used_memory_dataset"
            | "rdb_changes_since_last_save"
            | "expired_keys"
            | "evicted_keys"
            | "blessed_keys"
            | "keyspace_hits"
            | "keyspace_misses" => Total::Sum,
            "maxmemory" => Total::Limit,
            "rdb_last_save_time" => Total::Min,
            "rdb_bgsave_in_progress"
            | "aof_rewrite_in_progress"
            | "aof_rewrite_scheduled"
            | "backup_in_progress" => Total::Max,
            "rdb_last_bgsave_status" | "aof_last_bgrewrite_status" | "aof_last_write_status" => {
                Total::Status
            }
            _ => return None,
        })
    }

    fn combine(self, values: &[&str]) -> Option<String> {
        let numbers = values.iter().filter_map(|value| value.parse::<u64>().ok());
        let number = match self {
            Total::Limit if values.contains(&"0") => Some(0),
            Total::Sum | Total::Limit => numbers.reduce(u64::saturating_add),
            Total::Min => numbers.min(),
            Total::Max => numbers.max(),
            Total::Status => {
                return Some(
                    values.iter().find(|value| **value != "ok").unwrap_or(&"ok").to_string(),
                );
            }
        };
        number.map(|number| number.to_string())
    }
}

/// Returns `own_text` with the totals of `replies`. If some primaries have not answered, an
/// additional section says how many the totals lack.
pub(super) fn combine(own_text: &str, replies: &[Encoded<'_>]) -> String {
    let texts: Vec<&str> =
        replies.iter().filter_map(|&reply| str::from_utf8(text_of(reply)?).ok()).collect();
    let mut values: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in texts.iter().flat_map(|text| text.lines()) {
        if let Some((name, value)) = line.split_once(':')
            && Total::of_field(name).is_some()
        {
            values.entry(name).or_default().push(value);
        }
    }
    let total_of = |name: &str| Total::of_field(name)?.combine(values.get(name)?);

    let mut text = String::with_capacity(own_text.len());
    for line in own_text.lines().filter(|line| parse_db_line(line).is_none()) {
        let name = line.split(':').next().unwrap_or_default();
        let total = match name.strip_suffix("_human") {
            Some(name) => total_of(name).and_then(|total| total.parse().ok()).map(bytes_to_human),
            None => total_of(name),
        };
        match total {
            Some(total) => text.extend([name, ":", &total, "\r\n"]),
            None => text.extend([line, "\r\n"]),
        }
        if line == "# Keyspace" {
            text += &keyspace_lines(&texts);
        }
    }

    if texts.len() < replies.len() {
        text += &format!("\r\n# Proxy\r\nmissing_primaries:{}\r\n", replies.len() - texts.len());
    }
    text
}

/// Sums the nodes' `Keyspace` lines, which look like `db0:keys=5,expires=1,avg_ttl=70`.
fn keyspace_lines(texts: &[&str]) -> String {
    let mut dbs: BTreeMap<usize, Vec<(&str, f64)>> = BTreeMap::new();
    for (db, fields) in texts.iter().flat_map(|text| text.lines()).filter_map(parse_db_line) {
        let sums = dbs.entry(db).or_default();
        let weight = expiring(&fields);
        for (name, value) in fields {
            let value = if name == AVERAGE { value * weight } else { value };
            match sums.iter_mut().find(|(known, _)| *known == name) {
                Some((_, sum)) => *sum += value,
                None => sums.push((name, value)),
            }
        }
    }

    let mut text = String::new();
    for (db, sums) in dbs {
        let divisor = |name| if name == AVERAGE { expiring(&sums).max(1.0) } else { 1.0 };
        let fields = sums.iter().map(|&(name, sum)| format!("{name}={:.0}", sum / divisor(name)));
        text += &format!("db{db}:{}\r\n", fields.collect::<Vec<_>>().join(","));
    }
    text
}

/// The only field that is not a count. It is averaged, weighted by the number of keys with a TTL.
const AVERAGE: &str = "avg_ttl";

/// Returns the number of keys with a TTL, from the fields of a `Keyspace` line.
fn expiring(fields: &[(&str, f64)]) -> f64 {
    fields.iter().find(|(name, _)| *name == "expires").map_or(0.0, |(_, count)| *count)
}

/// Parses a line of the `Keyspace` section into the database number and its numeric fields.
fn parse_db_line(line: &str) -> Option<(usize, Vec<(&str, f64)>)> {
    let (db, fields) = line.strip_prefix("db")?.split_once(':')?;
    let fields = fields.split(',').filter_map(|field| field.split_once('='));
    let fields = fields.filter_map(|(name, value)| Some((name, value.parse().ok()?)));
    Some((db.parse().ok()?, fields.collect()))
}
