//! FAILOVER: hands the role of the primary to a replica. The handler checks the request and pauses
//! writes. `replication/failover.rs` does the rest.

use base::resp::Error;
use clients::pause::{PauseBy, PauseMode};
use config::ReplicaOf;
use engine::core::Task;
use engine::dispatch::Context;
use engine::dispatch::declare::*;
use persistence::replication::FailoverRequest;

/// FAILOVER `[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`
pub fn failover(ctx: &mut Context<'_>) -> Result<(), Error> {
    super::replicaof::check_no_group(ctx)?;
    if ctx.core.cluster.is_some() {
        return Err(Error::err(
            "FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead.",
        ));
    }
    if ctx.args.len() == 2 && ctx.args.at(1).eq_ignore_ascii_case(b"ABORT") {
        if !ctx.core.replication.is_failing_over() {
            return Err(Error::err("No failover in progress."));
        }
        ctx.core.defer(Task::AbortFailover);
        ctx.client.reply.ok();
        return Ok(());
    }

    let failover = parse(ctx)?;
    ctx.core.replication.begin_failover(failover).map_err(Error::err)?;
    ctx.core.clients.pause_mut().start(PauseBy::Failover, PauseMode::Write, u64::MAX);
    ctx.core.update_expire_mode();
    ctx.client.reply.ok();
    Ok(())
}

fn parse(ctx: &Context<'_>) -> Result<FailoverRequest, Error> {
    let mut failover = FailoverRequest::default();
    let mut options = ctx.cursor(1);
    while options.remaining() > 0 {
        let left = options.remaining();
        if left > 1 && failover.until_ms.is_none() && options.take_word("TIMEOUT") {
            let timeout_ms = u64::try_from(options.required_i64()?).unwrap_or(0);
            if timeout_ms == 0 {
                return Err(Error::err("FAILOVER timeout must be greater than 0"));
            }
            failover.until_ms = Some(ctx.now_ms().saturating_add(timeout_ms));
        } else if left > 2 && failover.target.is_none() && options.take_word("TO") {
            let host = options.required()?.to_vec();
            // An invalid port becomes 0. No replica listens on port 0, so `begin_failover` fails.
            let port = u16::try_from(options.required_i64()?).unwrap_or(0);
            failover.target = Some(ReplicaOf { host, port });
        } else if !failover.is_forced && options.take_word("FORCE") {
            failover.is_forced = true;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok(failover)
}

pub const COMMANDS: &[Command] = &[Command::new("failover", -1, failover)
    .audited(Audit::ALL)
    .summary("Makes a replica the primary, and this primary its replica.")
    .syntax("[TO <host port:integer [FORCE]>:target] [ABORT] [TIMEOUT milliseconds:integer]")
    .since("6.2.0", Group::Server)
    .policy(Policy::Refused)
    .complexity("O(1)")
    .flags(&[ADMIN, NOSCRIPT, STALE])];
