//! Combines the replies to a request's sub-requests into one reply.
//!
//! In proxy mode, a request that involves several slots or nodes, such as MGET or DBSIZE, is split
//! into one *sub-request* for each of them. Their replies stay RESP-encoded, and are parsed only as
//! far as is needed to combine them.

use std::collections::{BTreeMap, BTreeSet};

use base::resp::{Encoded, OwnedArgs, Reply};
use base::rng::Rng;
use base::slots::Slot;

/// How to combine the replies of several nodes. The variants correspond to the `response_policy`
/// command tip. Except with `OneSucceeded`, an error from any node becomes the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The first reply, since all are expected to be the same.
    AllSucceeded,
    /// Any reply that is not an error.
    OneSucceeded,
    /// Adds up integers. Like `Min`, it also works element-wise on arrays of the same shape.
    Sum,
    Min,
    /// The elements of all arrays.
    Concatenate,
    /// The elements of all arrays, without duplicates.
    Union,
    /// One of the string replies, chosen at random.
    Random,
}

/// How to build the reply to a client request from the replies to its sub-requests.
#[derive(Debug)]
pub enum Join {
    /// There is a single sub-request, whose reply is relayed unchanged.
    Whole,
    Merge(Merge),
    /// MGET: holds, for each key, the index of the sub-request that has it.
    Keys(Vec<u16>),
    /// PUBLISH: the number of subscribers on this node, which replaces the reply.
    Count(usize),
    /// INFO: this text, followed by the sum of all nodes' `Keyspace` sections.
    Info(String),
    /// SCAN: each sub-request continues where the previous one ended.
    Scan(Box<ScanState>),
    /// A split transaction: holds, for each command, its number of sub-requests and their join.
    Array(Vec<(usize, Join)>),
    /// A query: the raw replies are passed to the handler, which is waiting on the coordinator.
    Gather,
}

/// The state of a SCAN call that may continue on several nodes.
#[derive(Debug)]
pub struct ScanState {
    pub request: OwnedArgs,
    /// The remainder of COUNT.
    pub count: usize,
}

impl ScanState {
    /// Returns the slot and cursor at which to continue, if `reply` has exhausted its node's slots
    /// without using up COUNT. Applications expect a single SCAN call to return a small database.
    pub(super) fn next<'a>(&mut self, reply: Encoded<'a>) -> Option<(Slot, &'a [u8])> {
        let mut elements = reply.elements();
        let cursor = elements.next()?.string()?;
        self.count = self.count.saturating_sub(elements.next()?.body().0);
        let slot = Slot::of_number(str::from_utf8(cursor).ok()?.parse().ok()?)?;
        (self.count > 0 && slot != Slot(0)).then_some((slot, cursor))
    }
}

impl Join {
    /// Writes the combined reply. `replies` has one reply per sub-request, and must not be empty.
    pub fn write(&self, replies: &[Encoded<'_>], rng: &mut Rng, out: &mut Reply) {
        let error = replies.iter().find(|reply| reply.error().is_some());
        match (self, error) {
            (Join::Gather, _) => unreachable!("the batch keeps these replies"),
            (Join::Info(text), _) => out.verbatim("txt", with_keyspace(text, replies).as_bytes()),
            (Join::Array(commands), _) => {
                out.array(commands.len());
                let mut rest = replies;
                for (sub_requests, join) in commands {
                    let command_replies =
                        rest.split_off(..*sub_requests).expect("each sub-request has a reply");
                    join.write(command_replies, rng, out);
                }
            }
            (Join::Merge(merge @ Merge::OneSucceeded), _) | (Join::Merge(merge), None) => {
                merge.write(replies, rng, out);
            }
            (_, Some(error)) => out.raw(error.0),
            (Join::Whole, None) => out.raw(replies[0].0),
            (Join::Count(count), None) => out.int(*count as i64),
            (Join::Keys(sub_requests), None) => {
                let mut values: Vec<_> = replies.iter().map(|reply| reply.elements()).collect();
                out.array(sub_requests.len());
                for &sub_request in sub_requests {
                    write_or_null(values[usize::from(sub_request)].next(), out);
                }
            }
            (Join::Scan(_), None) => {
                out.array(2);
                write_or_null(replies[replies.len() - 1].elements().next(), out);
                let keys: Vec<_> =
                    replies.iter().filter_map(|reply| reply.elements().nth(1)).collect();
                Merge::Concatenate.write(&keys, rng, out);
            }
        }
    }
}

impl Merge {
    fn write(self, replies: &[Encoded<'_>], rng: &mut Rng, out: &mut Reply) {
        let each_reply = replies.iter().copied();
        match self {
            Merge::AllSucceeded => out.raw(replies[0].0),
            Merge::OneSucceeded => {
                // For SCRIPT KILL, prefer a success (`None`), then the error from the node that is
                // running the script (`Some(false)`), and only then NOTBUSY (`Some(true)`).
                let rank =
                    |reply: &Encoded<'_>| reply.error().map(|text| text.starts_with(b"NOTBUSY"));
                write_or_null(each_reply.min_by_key(rank), out);
            }
            Merge::Sum => fold(replies, i64::saturating_add, out),
            Merge::Min => fold(replies, i64::min, out),
            Merge::Concatenate => {
                out.array(each_reply.clone().map(|reply| reply.body().0).sum());
                for reply in each_reply {
                    out.raw(reply.body().1);
                }
            }
            Merge::Union => {
                let elements: BTreeSet<_> = each_reply.flat_map(Encoded::elements).collect();
                out.array(elements.len());
                for element in elements {
                    out.raw(element.0);
                }
            }
            Merge::Random => {
                let found: Vec<_> = each_reply.filter(|reply| reply.string().is_some()).collect();
                let index = rng.below(found.len().max(1) as u64) as usize;
                write_or_null(found.get(index).copied(), out);
            }
        }
    }
}

fn write_or_null(reply: Option<Encoded<'_>>, out: &mut Reply) {
    match reply {
        Some(reply) => out.raw(reply.0),
        None => out.null(),
    }
}

/// Combines integer replies, or arrays element-wise. Non-integers are taken from the first reply.
fn fold(replies: &[Encoded<'_>], combine: fn(i64, i64) -> i64, out: &mut Reply) {
    let write = |values: &[Encoded<'_>], out: &mut Reply| {
        let combined = values.iter().filter_map(|value| value.integer()).reduce(combine);
        match combined {
            Some(number) => out.int(number),
            None => write_or_null(values.first().copied(), out),
        }
    };

    let length = replies[0].elements().count();
    if length == 0 {
        write(replies, out);
        return;
    }

    let mut arrays: Vec<_> = replies.iter().map(|reply| reply.elements()).collect();
    out.array(length);
    for _ in 0..length {
        write(&arrays.iter_mut().filter_map(Iterator::next).collect::<Vec<_>>(), out);
    }
}

/// Appends a `Keyspace` section to `text` that sums the nodes' lines, which look like
/// `db0:keys=5,expires=1,avg_ttl=70`.
fn with_keyspace(text: &str, replies: &[Encoded<'_>]) -> String {
    let mut dbs: BTreeMap<usize, Vec<(&str, f64)>> = BTreeMap::new();
    let texts = replies.iter().filter_map(|reply| str::from_utf8(reply.string()?).ok());
    for (db, fields) in texts.flat_map(str::lines).filter_map(parse_db_line) {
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

    let mut text = [text, if text.is_empty() { "" } else { "\r\n" }, "# Keyspace\r\n"].concat();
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A space stands for a line end.
    fn joined(join: Join, replies: &[&str]) -> String {
        let replies: Vec<_> =
            replies.iter().map(|reply| reply.replace(' ', "\r\n") + "\r\n").collect();
        let replies: Vec<_> = replies.iter().map(|reply| Encoded(reply.as_bytes())).collect();
        let mut out = Reply::default();
        join.write(&replies, &mut Rng::seeded(1), &mut out);
        String::from_utf8_lossy(out.output.tail()).trim_end().replace("\r\n", " ")
    }

    #[test]
    fn replies_become_one() {
        for (merge, replies, expected) in [
            (Merge::Sum, &[":1", "-OOM", ":2"][..], "-OOM"),
            (Merge::Sum, &["*2 $1 a :1", "*2 $1 a :2"], "*2 $1 a :3"),
            (Merge::Min, &["*2 :1 :0", "*2 :0 :2"], "*2 :0 :0"),
            (Merge::OneSucceeded, &["-NOTBUSY", "-UNKILLABLE"], "-UNKILLABLE"),
            (Merge::OneSucceeded, &["-UNKILLABLE", "+OK"], "+OK"),
            (Merge::Union, &["*1 $1 a", "*0", "*2 $1 b $1 a"], "*2 $1 a $1 b"),
            (Merge::Random, &["$-1", "$0 ", "$-1"], "$0"),
            (Merge::Random, &["$-1"], "$-1"),
        ] {
            assert_eq!(joined(Join::Merge(merge), replies), expected);
        }
        assert_eq!(joined(Join::Keys(vec![1, 0, 1]), &["*1 :2", "*2 :1 $-1"]), "*3 :1 :2 $-1");
        let lines = ["$31 db1:keys=5,expires=3,avg_ttl=10", "$31 db1:keys=2,expires=1,avg_ttl=50"];
        let info = joined(Join::Info(String::new()), &[lines[0], "-BUSY", lines[1]]);
        assert!(info.ends_with("Keyspace db1:keys=7,expires=4,avg_ttl=20"), "{info}");
    }
}
