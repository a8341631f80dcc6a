//! Makes one reply of the replies to the parts of a request.

use std::collections::{BTreeMap, BTreeSet};

use base::resp::{Encoded, OwnedArgs, Reply};
use base::rng::Rng;
use base::slots::Slot;

/// How the replies of several nodes become one. These are the values of the tip `response_policy`.
/// Except with `OneSucceeded`, an error of any part is the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    AllSucceeded,
    OneSucceeded,
    /// Like `Min`, this also works on the numbers in arrays of the same shape.
    Sum,
    Min,
    /// The elements of all arrays.
    Concatenate,
    /// The same, but each element once.
    Union,
    /// Any string.
    Random,
}

#[derive(Debug)]
pub enum Join {
    /// The request has one part, whose reply is passed on.
    Whole,
    Merge(Merge),
    /// MGET: for each key, the index of its part.
    Keys(Vec<u16>),
    /// PUBLISH: this number replaces the reply.
    Count(usize),
    /// INFO: this text, and then the sums of the sections `Keyspace`.
    Info(String),
    /// SCAN: each part continues where the previous one has ended.
    Scan(Box<Scan>),
    /// A split transaction: for each command, the number of its parts and their join.
    Array(Vec<(usize, Join)>),
    /// A query: its handler waits at the entry, and gets the replies.
    Gather,
}

#[derive(Debug)]
pub struct Scan {
    pub request: OwnedArgs,
    /// What is left of COUNT.
    pub count: usize,
}

impl Scan {
    /// Returns the slot and the cursor of the next part, if `reply` ends with the slots of its node
    /// and leaves room for more keys. Programs expect a small database in one call.
    pub(super) fn next<'a>(&mut self, reply: Encoded<'a>) -> Option<(Slot, &'a [u8])> {
        let mut elements = reply.elements();
        let cursor = elements.next()?.string()?;
        self.count = self.count.saturating_sub(elements.next()?.body().0);
        let slot = Slot::of_number(str::from_utf8(cursor).ok()?.parse().ok()?)?;
        (self.count > 0 && slot != Slot(0)).then_some((slot, cursor))
    }
}

impl Join {
    /// `replies` must not be empty.
    pub fn write(&self, replies: &[Encoded<'_>], rng: &mut Rng, out: &mut Reply) {
        let error = replies.iter().find(|reply| reply.error().is_some());
        match (self, error) {
            (Join::Gather, _) => unreachable!("the round keeps these replies"),
            (Join::Info(text), _) => out.verbatim("txt", with_keyspace(text, replies).as_bytes()),
            (Join::Array(commands), _) => {
                out.array(commands.len());
                let mut rest = replies;
                for (parts, join) in commands {
                    join.write(rest.split_off(..*parts).expect("each part has a reply"), rng, out);
                }
            }
            (Join::Merge(merge @ Merge::OneSucceeded), _) | (Join::Merge(merge), None) => {
                merge.write(replies, rng, out);
            }
            (_, Some(error)) => out.raw(error.0),
            (Join::Whole, None) => out.raw(replies[0].0),
            (Join::Count(count), None) => out.int(*count as i64),
            (Join::Keys(parts), None) => {
                let mut values: Vec<_> = replies.iter().map(|reply| reply.elements()).collect();
                out.array(parts.len());
                for &part in parts {
                    write_or_null(values[usize::from(part)].next(), out);
                }
            }
            (Join::Scan(_), None) => {
                out.array(2);
                write_or_null(replies[replies.len() - 1].elements().next(), out);
                let keys: Vec<_> = replies.iter().filter_map(|it| it.elements().nth(1)).collect();
                Merge::Concatenate.write(&keys, rng, out);
            }
        }
    }
}

impl Merge {
    fn write(self, replies: &[Encoded<'_>], rng: &mut Rng, out: &mut Reply) {
        let all = replies.iter().copied();
        match self {
            Merge::AllSucceeded => out.raw(replies[0].0),
            Merge::OneSucceeded => {
                // The node that runs the script has the most useful error.
                let rank = |it: &Encoded<'_>| it.error().map(|text| text.starts_with(b"NOTBUSY"));
                write_or_null(all.min_by_key(rank), out);
            }
            Merge::Sum => fold(replies, i64::saturating_add, out),
            Merge::Min => fold(replies, i64::min, out),
            Merge::Concatenate => {
                out.array(all.clone().map(|reply| reply.body().0).sum());
                all.for_each(|reply| out.raw(reply.body().1));
            }
            Merge::Union => {
                let elements: BTreeSet<_> = all.flat_map(Encoded::elements).collect();
                out.array(elements.len());
                elements.into_iter().for_each(|element| out.raw(element.0));
            }
            Merge::Random => {
                let found: Vec<_> = all.filter(|reply| reply.string().is_some()).collect();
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

/// Combines the numbers at each position. Other values are those of the first reply.
fn fold(replies: &[Encoded<'_>], combine: fn(i64, i64) -> i64, out: &mut Reply) {
    let write = |values: &[Encoded<'_>], out: &mut Reply| match values
        .iter()
        .filter_map(|value| value.integer())
        .reduce(combine)
    {
        Some(number) => out.int(number),
        None => write_or_null(values.first().copied(), out),
    };
    let length @ 1.. = replies[0].elements().count() else { return write(replies, out) };
    let mut arrays: Vec<_> = replies.iter().map(|reply| reply.elements()).collect();
    out.array(length);
    for _ in 0..length {
        write(&arrays.iter_mut().filter_map(Iterator::next).collect::<Vec<_>>(), out);
    }
}

/// Appends a section that adds up lines such as `db0:keys=5,expires=1,avg_ttl=70`.
fn with_keyspace(text: &str, replies: &[Encoded<'_>]) -> String {
    let mut dbs: BTreeMap<usize, Vec<(&str, f64)>> = BTreeMap::new();
    let texts = replies.iter().filter_map(|reply| str::from_utf8(reply.string()?).ok());
    for (db, fields) in texts.flat_map(str::lines).filter_map(parse_db_line) {
        let (sums, weight) = (dbs.entry(db).or_default(), expiring(&fields));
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

/// The one field of a database that is no count.
const AVERAGE: &str = "avg_ttl";

fn expiring(fields: &[(&str, f64)]) -> f64 {
    fields.iter().find(|(name, _)| *name == "expires").map_or(0.0, |(_, count)| *count)
}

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
        let replies: Vec<_> = replies.iter().map(|it| it.replace(' ', "\r\n") + "\r\n").collect();
        let replies: Vec<_> = replies.iter().map(|it| Encoded(it.as_bytes())).collect();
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
