//! Runs a script under the Lua debugger (`scripting::debugger`). A session lasts as long as its
//! EVAL, uses its own Lua state, and does its own I/O on the client's socket.
//!
//! With SCRIPT DEBUG SYNC, the script behaves like any slow script: other clients wait, and get
//! BUSY errors after `busy-reply-threshold`.
//!
//! With SCRIPT DEBUG YES, the script's commands run on copies of the keys (`overlay.rs`). The
//! node's data therefore stays consistent, and the event loop can run full iterations alongside the
//! script. Those iterations are nested inside the script's call, so only one such session can exist
//! at a time.

use std::time::Duration;

use base::alloc;
use base::io::clock;
use base::limits::DEBUGGER_INPUT_BYTES_MAX;
use base::resp::{
    Args, Error, Output, OwnedArgs, Parser, Protocol, Reply, RequestBatch, RequestLimits,
    RequestSender,
};
use base::slots::Slot;
use clients::client::{ClientFlags, DebugMode};
use scripting::debugger::{Console, Debugger, Input};
use scripting::{Host, Refusal, ScriptArgs, Tick};
use storage::log::Targets;

use super::overlay::Overlay;
use crate::dispatch::context::Context;
use crate::dispatch::scripts::{self, ScriptHost, ScriptJob};

/// How long a script runs before the debugger stops it, if busy-reply-threshold is 0.
const DEFAULT_TIMEOUT_MS: u64 = 5000;
/// How long a stopped SYNC session blocks on its client before it lets the node do other work.
const SYNC_WAIT: Duration = Duration::from_millis(5);
const CLIENT_LEFT: &str = "the client of the Lua debugger has left";

/// The arguments of EVAL or EVAL_RO, without the script.
#[derive(Clone, Copy, Debug)]
pub struct DebuggedCall {
    /// The number of declared keys.
    pub keys: usize,
    /// The slot of the declared keys.
    pub slot: Option<Slot>,
    pub read_only: bool,
}

/// Returns true if a session can start. All earlier replies must have been sent, because the
/// debugger's replies would overtake them.
pub fn may_begin(ctx: &Context<'_>) -> bool {
    ctx.is_alone() && ctx.client.reply.output.pending() == 0
}

/// Runs the script of an EVAL in a debugging session. The connection is closed afterwards.
pub fn run(ctx: &mut Context<'_>, mode: DebugMode, call: DebuggedCall) -> Result<(), Error> {
    if !may_begin(ctx) {
        return Err(Error::err("A script cannot be debugged in a pipeline or a transaction"));
    }
    let is_overlaid = mode == DebugMode::Overlay;
    if is_overlaid && ctx.core.scripts.overlay_bytes.is_some() {
        return Err(Error::err("Another client is debugging a script. Try again later."));
    }

    log::info!("A session of the Lua debugger begins for the client {}.", ctx.client.id.0);
    let meter = MemoryMeter::new(ctx.args.iter_from(0).map(<[u8]>::len).sum());
    let mut debugger = Debugger::new(ctx.args.at(1));
    let outcome = run_script(ctx, &mut debugger, meter, mode, call);
    log::info!("The session of the Lua debugger has ended for the client {}.", ctx.client.id.0);
    if is_overlaid {
        ctx.core.scripts.overlay_bytes = None;
        ctx.client.script_bytes = 0;
    }

    // The debugger's final log must precede the script's result.
    let result = std::mem::take(&mut ctx.client.reply.output);
    debugger.end(&mut ctx.client.reply);
    for chunk in result.iter() {
        ctx.client.reply.raw(chunk);
    }
    ctx.client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
    outcome
}

/// Compiles the script in a separate Lua state, and runs it with a [`Session`] as its host.
fn run_script(
    ctx: &mut Context<'_>,
    debugger: &mut Debugger,
    meter: MemoryMeter,
    mode: DebugMode,
    DebuggedCall { keys, slot, read_only }: DebuggedCall,
) -> Result<(), Error> {
    let mut engine = ctx.core.scripts.debugging_engine().map_err(Error::err)?;
    engine.limit_memory(scripts::memory_limits(ctx));
    let place = engine.define(ctx.args.at(1)).map_err(Error::err)?;
    let script = engine.script(place);
    let job = ScriptJob { name: &script.name, flags: script.flags, read_only, is_eval: true, slot };
    let script_args = ScriptArgs { args: ctx.args, first: 3, keys };

    scripts::run_with_host(ctx, job, |host, reply| {
        let overlay = if mode == DebugMode::Overlay { Some(Overlay::new(host.core)) } else { None };
        // Other clients' scripts need their own scratch buffer while this one is stopped.
        host.core.scripts.renew_scratch();
        let mut session = Session {
            host,
            debugger,
            overlay,
            io: SessionIo::default(),
            meter,
            resumed_us: clock::monotonic_us(),
        };
        engine.run(place, script_args, &mut session, reply)
    })
}

/// Measures a session's total memory: the Lua heap, the copied keys, changes to them, and buffers.
/// It counts everything that the thread has allocated and not freed, except while serving others.
struct MemoryMeter {
    /// The bytes that the thread has allocated and not freed, excluding those of the session.
    others: i64,
}

impl MemoryMeter {
    /// Starts measuring a session that already holds `bytes`.
    fn new(bytes: usize) -> Self {
        MemoryMeter { others: alloc::thread_balance() - bytes as i64 }
    }

    fn bytes(&self) -> usize {
        usize::try_from(alloc::thread_balance() - self.others).unwrap_or(0)
    }
}

/// The bytes on their way to and from the client.
#[derive(Default)]
struct SessionIo {
    reply: Reply,
    input: Vec<u8>,
    parser: Parser,
}

impl SessionIo {
    /// Takes the next command out of the input. An error ends the script.
    fn parse(&mut self) -> Result<Option<OwnedArgs>, &'static str> {
        let bulk_bytes_max = DEBUGGER_INPUT_BYTES_MAX as i64;
        let limits =
            RequestLimits { bulk_bytes_max, authenticated: true, sender: RequestSender::Client };
        let mut batch = RequestBatch::default();
        let progress = self.parser.parse(&self.input, &limits, &mut batch, 1);
        let progress = progress.map_err(|_| "protocol error")?;

        let command =
            if batch.is_empty() { None } else { Some(batch.args(0, &self.input).to_owned()) };
        self.input.drain(..progress.consumed);
        if command.is_none() && self.input.len() > DEBUGGER_INPUT_BYTES_MAX {
            return Err("max client buffer reached");
        }
        Ok(command)
    }
}

/// The host of a script under the debugger. It wraps the ordinary [`ScriptHost`], which executes
/// the script's commands, and adds the dialogue with the client.
struct Session<'s, 'h> {
    host: &'s mut ScriptHost<'h>,
    debugger: &'s mut Debugger,
    /// `None` with SCRIPT DEBUG SYNC.
    overlay: Option<Overlay>,
    io: SessionIo,
    meter: MemoryMeter,
    /// The time of the client's last command, on the monotonic clock.
    resumed_us: u64,
}

impl Session<'_, '_> {
    /// Lets the node do its other work. With `may_wait`, the event loop may block for events.
    fn serve_node(&mut self, may_wait: bool) -> Tick {
        if self.overlay.is_none() {
            return self.host.tick();
        }
        let bytes = self.meter.bytes();
        self.host.core.count_debugger(self.host.client, bytes);
        if self.is_closed() {
            return Tick::Kill(CLIENT_LEFT);
        }

        self.host.serve_others(|event_loop, core| {
            let running = core.scripts.running.take();
            // CLIENT NO-TOUCH applies only to the client of the script.
            core.keyspace.access.set_touching(true);
            event_loop.turn_beside_script(core, may_wait);
            core.scripts.running = running;
        });
        // Restart the meter, so that what other clients have allocated is not charged to the
        // session.
        self.meter = MemoryMeter::new(bytes);

        if self.host.core.lifecycle.has_ended() {
            self.host.client.flags |= ClientFlags::CLOSE_ASAP;
        }
        if self.is_closed() { Tick::Kill(CLIENT_LEFT) } else { Tick::Continue }
    }

    fn is_closed(&self) -> bool {
        self.host.client.is(ClientFlags::CLOSE_ASAP)
    }

    /// Sends pending log output or, if there is none, reads more input. Returns true if the session
    /// can continue without waiting.
    fn exchange(&mut self) -> bool {
        let ScriptHost { client, env, .. } = &mut *self.host;
        let SessionIo { reply, input, .. } = &mut self.io;
        let wait = if self.overlay.is_some() { Duration::ZERO } else { SYNC_WAIT };
        let transferred = env.event_loop.as_mut().and_then(|event_loop| {
            event_loop.exchange(client.token, &mut reply.output, input, wait)
        });
        if transferred.is_none() {
            client.flags |= ClientFlags::CLOSE_ASAP;
        }
        transferred != Some(0)
    }
}

impl Console for Session<'_, '_> {
    fn debugger(&mut self) -> &mut Debugger {
        self.debugger
    }

    /// Sends the log and waits for the next debugger command. Reading only after the log has been
    /// flushed ensures that a client that does not read cannot make the output grow.
    fn converse(&mut self) -> Input {
        self.debugger.write_log(&mut self.io.reply);
        while !self.is_closed() {
            if self.io.reply.output.pending() == 0 {
                match self.io.parse() {
                    Ok(Some(command)) => {
                        self.resumed_us = clock::monotonic_us();
                        return Input::Command(command);
                    }
                    Ok(None) => {}
                    Err(error) => return Input::Kill(error),
                }
            }

            let may_wait = !self.exchange();
            if let Tick::Kill(error) = self.serve_node(may_wait) {
                // A part of the log may be unsent, so no further reply can follow.
                if self.io.reply.output.pending() > 0 {
                    self.host.client.flags |= ClientFlags::CLOSE_ASAP;
                }
                return Input::Kill(error);
            }
        }
        self.resumed_us = clock::monotonic_us();
        if self.overlay.is_some() { Input::Kill(CLIENT_LEFT) } else { Input::Left }
    }
}

impl Host for Session<'_, '_> {
    fn call(&mut self, args: Args<'_>, reply: &mut Output) -> Result<(), Refusal> {
        let outcome = self.host.call_on(self.overlay.as_mut(), args, reply);
        self.debugger.on_command(args, outcome.as_ref().map(|()| &*reply).map_err(String::as_str));
        outcome
    }

    fn may_run(&self, args: Args<'_>) -> Option<bool> {
        self.host.may_run(args)
    }

    fn set_resp3(&mut self, resp3: bool) {
        self.host.set_resp3(resp3);
    }

    fn protocol(&self) -> Protocol {
        self.host.protocol()
    }

    fn set_targets(&mut self, targets: Targets) {
        self.host.set_targets(targets);
    }

    fn tick(&mut self) -> Tick {
        let timeout_ms = match self.host.core.config.busy_reply_threshold {
            0 => DEFAULT_TIMEOUT_MS,
            threshold_ms => threshold_ms,
        };
        if (clock::monotonic_us() - self.resumed_us) / 1000 >= timeout_ms
            && let Some(error) = self.debugger.on_timeout()
        {
            return Tick::Kill(error);
        }
        self.serve_node(false)
    }

    fn console(&mut self) -> Option<&mut dyn Console> {
        Some(self)
    }
}
