//! The request that a coordinator sends to one shard, and its answer.
//!
//! Another node gets `CHANGES FETCH request` on a proxy link, as the client's user. It replies with
//! an array: the [`FetchAnswer`], and then the encoded records of each section. The request and the
//! answer are in the format of `base::format`.
//!
//! A command does not wait long for a slow shard, and its reply may have no room for an answer.
//! Such a fetch is *parked*. The cursor of its slots has not changed, so the client's next command
//! makes the same request, and *adopts* the fetch. Otherwise, the slowest shard would never be read
//! while the others have changes.

use std::collections::VecDeque;

use ::proxy::wire::{ForwardHeader, ForwardOptions, Refusal};
use ::proxy::{CallId, CallOutcome, Proxy, node_name};
use base::format;
use base::io::clock;
use base::resp::{Encoded, Error, Protocol};
use bytes::Bytes;
use cluster::{NodeId, NodeIndex};
use consensus::slot_map::{RangeMap, Slots};
use engine::core::Core;
use engine::dispatch::{Context, proxy};
use engine::module::scatter_gather::corrupt_shard_reply;
use serde::{Deserialize, Serialize};

use super::output::{OutputOptions, READ_COMMAND};
use super::owner;
use crate::FEED;
use crate::wire::{FeedPosition, ResetReason, SectionHeader, SlotCursor};

/// The most distinct tasks in a request. This bounds the cost of a fragmented cursor.
pub(super) const TASKS_MAX: usize = 64;
const PARKED_MAX: usize = 64;
const PARKED_BYTES_MAX: usize = 32 * 1024 * 1024;
const PARKED_MS: u64 = 30_000;

/// What the coordinator wants for one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SlotTask {
    /// Asks the owner for the current position, for the cursor `$`.
    StartNow,
    /// Asks the owner for whatever follows.
    Continue(SlotCursor),
    /// Asks an earlier shard for the rest of its span.
    FinishSpan { from: FeedPosition, end: FeedPosition },
    /// Asks the owner for a snapshot, because that shard could not finish its span.
    Reset { from: FeedPosition },
}

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FetchRequest {
    pub tasks: RangeMap<SlotTask>,
    pub output: OutputOptions,
    pub count: Option<usize>,
    pub resync: bool,
    /// All slots of this owner that the reader is copying. It gets one snapshot at a time.
    pub copying: Slots,
    /// See [`super::output::permissions_digest`].
    pub permissions: Option<u64>,
}

/// Why a shard has no section for a slot. Without one, the coordinator just asks again later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SlotVerdict {
    /// `node` is the primary of the shard that has the rest of the span.
    Elsewhere {
        node: NodeId,
        from: FeedPosition,
        end: FeedPosition,
    },
    Lost {
        from: FeedPosition,
        reason: ResetReason,
    },
}

/// A section whose records are ready for the client's reply.
#[derive(Serialize, Deserialize)]
pub(super) struct EncodedSection {
    pub header: SectionHeader,
    pub record_count: u32,
    #[serde(skip)]
    pub records: Bytes,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct FetchAnswer {
    pub sections: Vec<EncodedSection>,
    pub verdicts: RangeMap<SlotVerdict>,
    /// Whether another fetch would make progress at once.
    pub has_more: bool,
    /// Whether more changes exist, but wait for the disk, a snapshot or their commit.
    pub awaits_data: bool,
}

impl FetchAnswer {
    pub fn record_count(&self) -> usize {
        self.sections.iter().map(|section| section.record_count as usize).sum()
    }

    pub fn record_bytes(&self) -> usize {
        self.sections.iter().map(|section| section.records.len()).sum()
    }

    fn decode(reply: &Bytes) -> Option<FetchAnswer> {
        let mut elements = Encoded(reply).elements();
        let mut answer: FetchAnswer = format::decode(elements.next()?.string()?).ok()?;
        for section in &mut answer.sections {
            section.records = reply.slice_ref(elements.next()?.string()?);
        }
        Some(answer)
    }
}

/// Implements CHANGES FETCH.
pub fn serve_fetch(ctx: &mut Context<'_>) -> Result<(), Error> {
    // Unlike a cursor, the end of a span is trusted.
    if !ctx.client.is_link() || !ctx.is_alone() {
        return Err(Error::err("Only the nodes of a cluster use CHANGES FETCH. See CHANGES READ"));
    }
    ctx.check_may_run(READ_COMMAND, ctx.args)?;

    let request = format::decode(ctx.args.at(2)).map_err(Error::err)?;
    let answer = owner::answer(ctx, &request)?;

    let reply = &mut ctx.client.reply;
    reply.array(1 + answer.sections.len());
    reply.bulk(&format::encode(&answer));
    for section in answer.sections {
        if section.records.is_empty() {
            reply.bulk(b"");
        } else {
            reply.bulk_shared(section.records);
        }
    }
    Ok(())
}

/// Everything that the answer to a fetch depends on.
#[derive(PartialEq, Eq)]
pub(super) struct FetchKey {
    /// `None` stands for this node.
    node: Option<NodeIndex>,
    user: Box<[u8]>,
    protocol: Protocol,
    pub request: FetchRequest,
}

/// A fetch as its coordinator sees it.
pub(super) struct Fetch {
    pub key: FetchKey,
    pub sent_ms: u64,
    /// Whether an earlier command has sent it, so that the answer may be out of date.
    pub is_adopted: bool,
    /// `None` once the answer is known.
    call: Option<CallId>,
    /// It stays empty if the node cannot be reached.
    pub answer: FetchAnswer,
}

impl Fetch {
    /// Adopts or sends a fetch. This node, which is `None` outside a cluster, answers at once.
    pub fn start(
        ctx: &mut Context<'_>,
        node: Option<NodeIndex>,
        request: FetchRequest,
    ) -> Result<Fetch, Error> {
        let myself = ctx.core.cluster.as_ref().map(|cluster| cluster.myself());
        let key = FetchKey {
            node: if node == myself { None } else { node },
            user: ctx.client.user_name(&ctx.core.acl).into(),
            protocol: ctx.client.reply.protocol,
            request,
        };
        if let Some(fetch) = ctx.core.plugins[FEED].reads.parked.adopt(&key) {
            return Ok(fetch);
        }

        let (call, answer) = match key.node {
            Some(node) => (Some(send(ctx, node, &key)), FetchAnswer::default()),
            None => (None, owner::answer(ctx, &key.request)?),
        };
        Ok(Fetch { key, sent_ms: clock::now_ms(), is_adopted: false, call, answer })
    }

    pub fn has_ended(&self, proxy: &Proxy) -> bool {
        self.call.is_none_or(|call| proxy.has_call_ended(call))
    }

    /// Reads the answer of a fetch that has ended. Fails if asking again would not help.
    pub fn receive(&mut self, core: &mut Core) -> Result<(), Error> {
        if let Some(call) = self.call.take()
            && let CallOutcome::Reply(reply) = core.proxy.finish_call(call)
        {
            match self.parse_reply(core, reply.into()) {
                Ok(answer) => self.answer = answer,
                Err(_) if self.is_adopted => {}
                Err(error) => return Err(error),
            }
        }

        // A switchover relies on `is_at_end` covering all writes before the client's request.
        if self.is_adopted {
            self.answer.has_more = true;
            for section in &mut self.answer.sections {
                section.header.is_at_end = false;
            }
        }
        Ok(())
    }

    fn parse_reply(&self, core: &Core, reply: Bytes) -> Result<FetchAnswer, Error> {
        let error = match (Refusal::parse(&reply), Encoded(&reply).error()) {
            (None, None) => return FetchAnswer::decode(&reply).ok_or_else(corrupt_shard_reply),
            (Some(Refusal::Overflow), _) => "ERR A record exceeds the output buffer limit".into(),
            (None, Some(error)) if !error.starts_with(b"BUSY ") => String::from_utf8_lossy(error),
            _ => return Ok(FetchAnswer::default()),
        };

        let place = core.cluster.as_deref().zip(self.key.node);
        let name = place.map(|(cluster, node)| node_name(cluster, node)).unwrap_or_default();
        Err(Error::Custom(format!("{error} ({name})").into()))
    }

    pub fn cancel(self, proxy: &mut Proxy) {
        if let Some(call) = self.call {
            proxy.finish_call(call);
        }
    }
}

fn send(ctx: &mut Context<'_>, node: NodeIndex, key: &FetchKey) -> CallId {
    let mut header = ForwardHeader {
        user: &key.user,
        protocol: key.protocol,
        address: ctx.client.origin(),
        ..ForwardHeader::default()
    };
    let is_unsharded = ctx.core.keyspace.sharding().is_unsharded(header.db);
    header.options.set(ForwardOptions::UNSHARDED, is_unsharded);

    ctx.core.proxy.note_own_ip(proxy::own_ip(ctx.client));
    // The command may have been renamed, so use the client's name for it.
    ctx.core.proxy.call(node, &header, &[ctx.args.at(0), b"FETCH", &format::encode(&key.request)])
}

/// The parked fetches with their expiry times, oldest first. They belong to no client, because a
/// client with a connection pool may continue on another connection.
#[derive(Default)]
pub(super) struct ParkedFetches(VecDeque<(u64, Fetch)>);

impl ParkedFetches {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn park(&mut self, fetch: Fetch, proxy: &mut Proxy) {
        // The cursor `$` means something else in each command.
        if fetch.key.request.tasks.iter().any(|(_, task)| *task == SlotTask::StartNow) {
            fetch.cancel(proxy);
            return;
        }

        let now_ms = clock::now_ms();
        self.0.push_back((now_ms + PARKED_MS, fetch));
        self.expire(proxy, now_ms);
    }

    fn adopt(&mut self, key: &FetchKey) -> Option<Fetch> {
        let index = self.0.iter().position(|(_, fetch)| fetch.key == *key)?;
        let (_, fetch) = self.0.remove(index)?;
        Some(Fetch { is_adopted: true, ..fetch })
    }

    /// The largest answer does not count, because a single execution unit can have any size.
    fn is_overfull(&self, proxy: &Proxy) -> bool {
        let sizes = self.0.iter().map(|(_, fetch)| match fetch.call {
            Some(call) => proxy.call_reply_bytes(call),
            None => fetch.answer.record_bytes(),
        });
        let bytes = sizes.clone().sum::<usize>() - sizes.max().unwrap_or(0);
        self.0.len() > PARKED_MAX || bytes > PARKED_BYTES_MAX
    }

    pub fn expire(&mut self, proxy: &mut Proxy, now_ms: u64) {
        while let Some(&(until_ms, _)) = self.0.front()
            && (until_ms <= now_ms || self.is_overfull(proxy))
            && let Some((_, fetch)) = self.0.pop_front()
        {
            fetch.cancel(proxy);
        }
    }
}
