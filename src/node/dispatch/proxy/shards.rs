//! Where proxy mode differs for the shards of one process ([`crate::shards`]). Their clients have
//! no regular port to turn to, and all shards use the same configuration file and ACL file.

use base::numbers::parse_i64;
use base::resp::{Args, Error};

use super::scope::NodeSet;
use super::split::ForwardPlan;
use crate::clients::Client;
use crate::clients::client::ClientFlags;
use crate::core::Core;
use crate::dispatch::command::{Command, Flags};
use crate::dispatch::sharing;
use crate::proxy::{BatchMode, Merge, PollRule};

/// The number of entries that SLOWLOG GET and ACL LOG return without a count.
const DEFAULT_LOG_COUNT: i64 = 10;

/// How the shards handle a request.
pub(super) enum ShardPlan {
    /// As on the standalone port of any cluster.
    Ordinary,
    RunHere,
    Forward(ForwardPlan),
    Refuse(Error),
}

/// Only administrative commands differ. Without shards, every request is ordinary.
#[inline]
pub(super) fn plan(core: &Core, client: &Client, command: &Command, args: Args<'_>) -> ShardPlan {
    if command.flags.contains(Flags::ADMIN) && core.config.shard().is_some() {
        plan_administration(client, command, args)
    } else {
        ShardPlan::Ordinary
    }
}

fn plan_administration(client: &Client, command: &Command, args: Args<'_>) -> ShardPlan {
    let everywhere =
        |merge| ShardPlan::Forward(ForwardPlan::Poll(NodeSet::All, PollRule::Complete, merge));

    match command.full_name {
        // The handlers involve the other shards, or check that the client has chosen this one.
        "shutdown" | "replconf" | "psync" | "sync" => ShardPlan::RunHere,
        // The shard that orders all changes of users and directives is the only writer of files.
        "config|rewrite" | "acl|save" | "acl|load" => {
            ShardPlan::Forward(ForwardPlan::Slot(sharing::SLOT, BatchMode::Slow))
        }
        _ if client.is(ClientFlags::CHOSE_SHARD) => ShardPlan::Ordinary,
        "monitor" => ShardPlan::Refuse(Error::err(
            "MONITOR sees only one shard. Choose it first, with REPLCONF SHARD <number>",
        )),
        "slowlog|get" | "commandlog|get" => everywhere(Merge::Newest(log_count(args))),
        "slowlog|len" | "commandlog|len" | "latency|reset" => everywhere(Merge::Sum),
        "slowlog|reset" | "commandlog|reset" => everywhere(Merge::AllSucceeded),
        "acl|log" if args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"reset")) => {
            everywhere(Merge::AllSucceeded)
        }
        "acl|log" => everywhere(Merge::NewestDenials(log_count(args))),
        "latency|latest" | "latency|history" => everywhere(Merge::Concatenate),
        _ => ShardPlan::Ordinary,
    }
}

/// The most entries that a request for a log may return. Each shard interprets a negative count.
fn log_count(args: Args<'_>) -> u16 {
    let count = args.get(2).and_then(parse_i64).unwrap_or(DEFAULT_LOG_COUNT);
    u16::try_from(count).unwrap_or(u16::MAX)
}
