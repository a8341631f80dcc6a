//! Combines the replies to a request's sub-requests into one reply.
//!
//! In proxy mode, a request that involves several slots or nodes, such as MGET or DBSIZE, is split
//! into one *sub-request* for each of them. Their replies stay RESP-encoded, and are parsed only as
//! far as is needed to combine them.

use std::collections::BTreeSet;

use base::resp::{Encoded, OwnedArgs, Reply};
use base::rng::Rng;
use base::slots::Slot;

use super::info;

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
    /// The lines of all text replies.
    Text,
    /// CLIENT KILL: `Sum` for its form with filters, and `OneSucceeded` for that with an address.
    Killed,
}

/// How to build the reply to a client request from the replies to its sub-requests.
#[derive(Debug)]
pub enum Join {
    /// There is a single sub-request, whose reply is relayed unchanged.
    Whole,
    Merge(Merge),
    /// MGET: holds, for each key, the index of the sub-request that has it.
    Keys(Vec<u16>),
    /// There is no sub-request, because the proxy node has this reply already.
    Fixed(&'static [u8]),
    /// Like `Merge`, but a failure on only some nodes is reported as such. Holds the nodes' names.
    Everywhere(Merge, Vec<String>),
    /// INFO: the proxy node's own text, with the totals of the primaries (`info.rs`).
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
    /// The index of the cursor in `request`.
    pub cursor_at: usize,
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
            (Join::Info(text), _) => out.verbatim("txt", info::combine(text, replies).as_bytes()),
            (Join::Fixed(reply), _) => out.raw(reply),
            (Join::Everywhere(merge, names), _) => match partial_failure(*merge, names, replies) {
                Some(error) => out.error_line(&error),
                None => Join::Merge(*merge).write(replies, rng, out),
            },
            (Join::Merge(Merge::Killed), Some(_)) => Merge::OneSucceeded.write(replies, rng, out),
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
            Merge::Sum | Merge::Killed => fold(replies, i64::saturating_add, out),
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
            Merge::Text => {
                let texts: Vec<&[u8]> = each_reply.filter_map(text_of).collect();
                out.verbatim("txt", &texts.concat());
            }
            Merge::Random => {
                let found: Vec<_> = each_reply.filter(|reply| reply.string().is_some()).collect();
                let index = rng.below(found.len().max(1) as u64) as usize;
                write_or_null(found.get(index).copied(), out);
            }
        }
    }
}

/// Returns the error for a command that has failed on some nodes, but not in the same way on all.
fn partial_failure(merge: Merge, names: &[String], replies: &[Encoded<'_>]) -> Option<Vec<u8>> {
    // Only one node can have the client with a given address.
    let has_killed = merge == Merge::Killed && replies.contains(&Encoded(b"+OK\r\n"));
    if has_killed || replies.iter().all(|reply| *reply == replies[0]) {
        return None;
    }

    let errors = names.iter().zip(replies).filter_map(|(name, reply)| Some((name, reply.error()?)));
    let errors: Vec<_> = errors.filter(|(_, error)| *error != b"ERR No such client").collect();
    let (name, error) = errors.first()?;
    let total = replies.len();
    let done = total - errors.len();
    let summary =
        format!("ERR Only {done} of {total} nodes have completed the command. On {name}: ");
    Some([summary.as_bytes(), error].concat())
}

/// The contents of a bulk string, or of a verbatim string without its format.
pub(super) fn text_of(reply: Encoded<'_>) -> Option<&[u8]> {
    let text = reply.string()?;
    if reply.0.starts_with(b"=") { text.get(b"txt:".len()..) } else { Some(text) }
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
        let info = joined(Join::Info("# Keyspace\r\n".into()), &[lines[0], "-BUSY", lines[1]]);
        assert!(info.contains("Keyspace db1:keys=7,expires=4,avg_ttl=20"), "{info}");
    }
}
