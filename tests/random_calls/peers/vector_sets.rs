//! Compares the replies of vector sets that depend on chance or on rounding.

use common::Reply;

const SCORE_ERROR_MAX: f64 = 1e-6;

/// The strings and numbers of a reply, without its nesting.
pub fn leaves(reply: &Reply) -> Vec<&Reply> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(leaves).collect(),
        Reply::Map(pairs) => pairs.iter().flat_map(|(a, b)| [a, b]).flat_map(leaves).collect(),
        _ => vec![reply],
    }
}

/// The nesting of a reply, without its strings and numbers.
pub fn shape(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => format!("[{}]", String::from_iter(items.iter().map(shape))),
        Reply::Map(pairs) => {
            format!("{{{}}}", String::from_iter(pairs.iter().map(|it| shape(&it.1))))
        }
        _ => ".".into(),
    }
}

/// Whether two replies of VSIM differ only by rounding, and among elements with equal scores.
/// Without scores, any order passes. `is_cut` says whether the call has a COUNT.
pub fn rank_alike(replies: [&Reply; 2], scores: bool, attributes: bool, is_cut: bool) -> bool {
    let width = 1 + usize::from(scores) + usize::from(attributes);
    let score = |row: &[&Reply]| match row.get(1) {
        Some(Reply::Double(text)) => text.parse().unwrap_or(f64::NAN),
        Some(text @ Reply::Bulk(_)) if scores => text.text().parse().unwrap_or(f64::NAN),
        _ => 0.0,
    };
    let are_near = |a: &[&Reply], b: &[&Reply]| (score(a) - score(b)).abs() < SCORE_ERROR_MAX;
    let [ours, theirs] = replies.map(leaves);
    let fits = |row: &[&Reply]| match theirs.chunks(width).find(|other| other[0] == row[0]) {
        Some(other) => are_near(row, other) && (!attributes || row.last() == other.last()),
        None => is_cut && are_near(row, &theirs[theirs.len() - width..]),
    };
    shape(replies[0]) == shape(replies[1])
        && ours.chunks(width).zip(theirs.chunks(width)).all(|(a, b)| are_near(a, b) && fits(a))
}

/// The reply of VINFO without the values that depend on the graph or on the process.
pub fn stable_info(reply: &Reply) -> Vec<&Reply> {
    let is_local =
        |name: &Reply| ["max-level", "uid"].iter().any(|it| name.to_string().ends_with(it));
    let all = leaves(reply);
    all.chunks(2)
        .flat_map(|pair| if is_local(pair[0]) { &pair[..1] } else { pair })
        .copied()
        .collect()
}
