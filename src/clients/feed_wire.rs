//! The messages on a feed ([`super::feeds`]). `CLIENT FORWARD ... FEED` makes a link a feed.
//!
//! The proxy node sends [`FeedRequest`]s as arrays, and the *source* sends [`FeedRecord`]s as RESP3
//! pushes. All elements are bulk strings, and the first one names the kind of message.

use base::resp::{Args, Encoded, Protocol, encode_push, write_command};

use crate::ClientId;
use crate::interests::InterestKind;

/// A place in the sequence of a source's ordered records, [`FeedRecord::Message`] and
/// [`FeedRecord::After`]. All feeds of a source carry the same sequence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedPosition {
    /// A random number that identifies the source's process.
    pub run: u64,
    /// The number of ordered records that the process has produced.
    pub records: u64,
}

impl FeedPosition {
    pub fn parse(run: &[u8], records: &[u8]) -> Option<FeedPosition> {
        Some(FeedPosition { run: parse_number(run)?, records: parse_number(records)? })
    }
}

/// Parses a number in a message between a proxy node and another node.
pub fn parse_number(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok()
}

/// A message from the proxy node to the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedRequest<'a> {
    /// This many clients of the proxy node now have the interest.
    Interest { kind: InterestKind, name: &'a [u8], clients: u64 },
    /// Asks for a [`FeedRecord::Synced`] with this number. The first one starts the feed.
    Sync(u64),
}

impl<'a> FeedRequest<'a> {
    pub fn write(self, out: &mut Vec<u8>) {
        let mut digits = itoa::Buffer::new();
        let words: &[&[u8]] = match self {
            FeedRequest::Interest { kind, name, clients } => {
                &[kind.keyword(), digits.format(clients).as_bytes(), name]
            }
            FeedRequest::Sync(number) => &[b"feedsync", digits.format(number).as_bytes()],
        };
        write_command(out, words.iter().copied());
    }

    /// Returns `None` if the request is malformed.
    pub fn parse(args: Args<'a>) -> Option<FeedRequest<'a>> {
        let number = parse_number(args.get(1)?)?;
        if args.at(0) == b"feedsync" {
            return Some(FeedRequest::Sync(number));
        }

        let kind = InterestKind::ALL.into_iter().find(|kind| kind.keyword() == args.at(0))?;
        Some(FeedRequest::Interest { kind, name: args.get(2)?, clients: number })
    }
}

/// A message from the source to the proxy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedRecord<'a> {
    /// The source has applied all earlier requests. `events` counts all its keyspace events,
    /// including those that no feed has asked for.
    Synced { number: u64, position: FeedPosition, events: u64 },
    /// A message of PUBLISH or, if it is `sharded`, of SPUBLISH.
    Message { sharded: bool, channel: &'a [u8], message: &'a [u8] },
    /// Later messages must be delivered after those of another source up to this position.
    After(FeedPosition),
    /// A keyspace event.
    Event { db: usize, channel: &'a [u8], message: &'a [u8] },
    /// A key has changed since `reader` has read it.
    Invalidate { reader: ClientId, key: &'a [u8] },
    /// A key with a tracked prefix has changed. `by` is the client that has changed it, or ID 0.
    Changed { by: ClientId, key: &'a [u8] },
    /// All cached keys are invalid.
    Flush,
}

impl<'a> FeedRecord<'a> {
    pub fn encode(self) -> Vec<u8> {
        let (kind, numbers, strings): (&[u8], &[u64], &[&[u8]]) = match self {
            FeedRecord::Synced { number, position, events } => {
                (b"synced", &[number, position.run, position.records, events], &[])
            }
            FeedRecord::Message { sharded, channel, message } => {
                (if sharded { b"smessage" } else { b"message" }, &[], &[channel, message])
            }
            FeedRecord::After(position) => (b"after", &[position.run, position.records], &[]),
            FeedRecord::Event { db, channel, message } => {
                (b"event", &[db as u64], &[channel, message])
            }
            FeedRecord::Invalidate { reader, key } => (b"invalidate", &[reader.0], &[key]),
            FeedRecord::Changed { by, key } => (b"changed", &[by.0], &[key]),
            FeedRecord::Flush => (b"flush", &[], &[]),
        };

        let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
        let mut parts = vec![kind];
        parts.extend(numbers.iter().map(String::as_bytes));
        parts.extend(strings);
        encode_push(Protocol::Resp3, &parts)
    }

    /// Returns `None` for any other reply or push.
    #[inline]
    pub fn parse(push: &'a [u8]) -> Option<FeedRecord<'a>> {
        if !push.starts_with(b">") {
            return None;
        }

        let mut elements = Encoded(push).elements();
        let mut next = || elements.next()?.string();
        Some(match next()? {
            b"synced" => FeedRecord::Synced {
                number: parse_number(next()?)?,
                position: FeedPosition::parse(next()?, next()?)?,
                events: parse_number(next()?)?,
            },
            kind @ (b"message" | b"smessage") => FeedRecord::Message {
                sharded: kind == b"smessage",
                channel: next()?,
                message: next()?,
            },
            b"after" => FeedRecord::After(FeedPosition::parse(next()?, next()?)?),
            b"event" => {
                let db = parse_number(next()?)?.try_into().ok()?;
                FeedRecord::Event { db, channel: next()?, message: next()? }
            }
            b"invalidate" => {
                FeedRecord::Invalidate { reader: ClientId(parse_number(next()?)?), key: next()? }
            }
            b"changed" => {
                FeedRecord::Changed { by: ClientId(parse_number(next()?)?), key: next()? }
            }
            b"flush" => FeedRecord::Flush,
            _ => return None,
        })
    }
}

/// Something that the proxy node must pass on to its listeners.
#[derive(Debug, PartialEq, Eq)]
pub enum Delivery {
    /// An encoded [`FeedRecord`].
    Record(Vec<u8>),
    /// Messages or invalidations may have been lost, for this reason.
    Gap(String),
}
