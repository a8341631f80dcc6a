//! Merges the feeds of all sources such that each publisher's messages keep their order.
//!
//! One feed is ordered, but a connection can publish through several nodes:
//!
//! 1. Its script publishes `m1` on node A, and the proxy node learns A's position after `m1`.
//! 2. Its next request publishes `m2` on node B. The header names A's position, so B first sends
//!    [`FeedRecord::After`] on all its feeds.
//! 3. A receiver that gets B's records first holds them back until it has delivered `m1`.
//!
//! A position is only named after it was reached, so the sources cannot wait for each other in a
//! cycle. Publishers never wait for receivers.

use std::collections::{BTreeMap, VecDeque};

use clients::feed_wire::{Delivery, FeedPosition, FeedRecord};

/// The most bytes that may wait for a lagging source. Beyond this, they count as lost.
const HELD_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Default)]
struct Source {
    /// The number of the source's ordered records that need no more waiting for.
    delivered: u64,
    /// The records that are held back, each with the source's record count after it.
    held: VecDeque<(u64, Vec<u8>)>,
    /// Whether more records can arrive.
    is_open: bool,
}

/// The sources that are connected or have undelivered records, by [`FeedPosition::run`].
#[derive(Debug, Default)]
pub(super) struct MessageOrder {
    sources: BTreeMap<u64, Source>,
    held_bytes: usize,
}

impl MessageOrder {
    /// Starts to expect the records that follow `start`.
    pub fn open(&mut self, start: FeedPosition, out: &mut Vec<Delivery>) {
        self.sources.entry(start.run).or_default().is_open = true;
        // Records from an earlier feed may still be held, so the new position queues behind them.
        self.add(start, FeedRecord::After(FeedPosition::default()).encode(), out);
    }

    /// Stops waiting for a source. The caller decides whether subscribers have missed anything.
    pub fn close(&mut self, run: u64, out: &mut Vec<Delivery>) {
        if let Some(source) = self.sources.get_mut(&run) {
            source.is_open = false;
        }
        self.release_all(out);
    }

    /// Takes an encoded record, and appends to `out` all those that may be delivered now.
    pub fn add(&mut self, position: FeedPosition, record: Vec<u8>, out: &mut Vec<Delivery>) {
        self.held_bytes += record.len();
        self.sources.entry(position.run).or_default().held.push_back((position.records, record));
        if self.release(position.run, out) && self.held_bytes > 0 {
            self.release_all(out);
        }

        if self.held_bytes > HELD_BYTES_MAX {
            for source in self.sources.values_mut() {
                if let Some((records, _)) = std::mem::take(&mut source.held).pop_back() {
                    source.delivered = records;
                }
            }
            self.held_bytes = 0;
            out.push(Delivery::Gap("too many messages were waiting for a slow node".into()));
        }
    }

    fn release_all(&mut self, out: &mut Vec<Delivery>) {
        let runs: Vec<u64> = self.sources.keys().copied().collect();
        while runs.iter().any(|&run| self.release(run, out)) {}
        self.sources.retain(|_, source| source.is_open || !source.held.is_empty());
    }

    /// Delivers the records of one source until it has to wait. Returns whether it has advanced.
    fn release(&mut self, run: u64, out: &mut Vec<Delivery>) -> bool {
        let mut has_advanced = false;
        while let Some((_, record)) = self.sources[&run].held.front() {
            let is_marker = match FeedRecord::parse(record) {
                Some(FeedRecord::After(position)) if self.is_awaited(position) => break,
                Some(FeedRecord::After(_)) => true,
                _ => false,
            };

            let Some(source) = self.sources.get_mut(&run) else { break };
            let Some((records, record)) = source.held.pop_front() else { break };
            source.delivered = records;
            self.held_bytes -= record.len();
            has_advanced = true;
            if !is_marker {
                out.push(Delivery::Record(record));
            }
        }
        has_advanced
    }

    fn is_awaited(&self, position: FeedPosition) -> bool {
        self.sources.get(&position.run).is_some_and(|source| {
            source.delivered < position.records && (source.is_open || !source.held.is_empty())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(run: u64, records: u64) -> FeedPosition {
        FeedPosition { run, records }
    }

    fn message(text: &[u8]) -> Vec<u8> {
        FeedRecord::Message { sharded: false, channel: b"news", message: text }.encode()
    }

    /// Returns an order in which source 2 waits for the first record of source 1.
    fn waiting(out: &mut Vec<Delivery>) -> MessageOrder {
        let mut order = MessageOrder::default();
        order.open(at(1, 0), out);
        order.open(at(2, 0), out);
        order.add(at(2, 1), FeedRecord::After(at(1, 1)).encode(), out);
        order.add(at(2, 2), message(b"second"), out);
        assert_eq!(*out, []);
        order
    }

    #[test]
    fn a_message_waits_for_its_predecessor_even_if_its_own_feed_has_ended() {
        let mut out = Vec::new();
        let mut order = waiting(&mut out);
        order.close(2, &mut out);
        order.add(at(1, 1), message(b"first"), &mut out);
        assert_eq!(out, [message(b"first"), message(b"second")].map(Delivery::Record));
    }

    #[test]
    fn nothing_waits_for_a_closed_source() {
        let mut out = Vec::new();
        waiting(&mut out).close(1, &mut out);
        assert_eq!(out, [Delivery::Record(message(b"second"))]);
    }

    #[test]
    fn too_many_held_bytes_become_a_gap() {
        let mut out = Vec::new();
        let mut order = waiting(&mut out);
        order.add(at(2, 3), message(&vec![0; HELD_BYTES_MAX]), &mut out);
        order.add(at(2, 4), message(b"later"), &mut out);
        assert!(matches!(out[..], [Delivery::Gap(_), Delivery::Record(_)]));
    }
}
