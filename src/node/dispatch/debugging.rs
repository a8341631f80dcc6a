//! Runs a script under the debugger (`scripting::debugger`). The session lasts as long as the EVAL.
//! Meanwhile it reads and writes the client's socket itself. The script has its own Lua state.
//!
//! With SCRIPT DEBUG SYNC, the script is an ordinary script that takes a long time. Other clients
//! wait, and get BUSY errors after busy-reply-threshold.
//!
//! With SCRIPT DEBUG YES, the commands of the script run on copies of the keys (`overlay.rs`). So
//! the node's data is always whole, and the node runs complete turns beside the script. These turns
//! run inside the script's call, so there is only one such session at a time.

use std::time::Duration;

use base::alloc;
use base::io::clock;
use base::limits::DEBUGGER_INPUT_BYTES_MAX;
use base::resp::{Args, Batch, Error, Limits, Output, OwnedArgs, Parser, Protocol, Reply, Sender};
use base::slots::Slot;
use scripting::debugger::{Console, Debugger, Input};
use scripting::{Host, Refusal, ScriptArgs, Tick};
use storage::log::Targets;

use super::context::Context;
use super::overlay::Overlay;
use super::scripts::{self, Job, ScriptHost};
use crate::clients::client::{ClientFlags, DebugMode};

/// How long a script runs before the debugger stops it, if busy-reply-threshold is 0.
const PATIENCE_MS: u64 = 5000;
/// How long a stopped script of SYNC waits for its client before it looks after the node.
const SYNC_WAIT: Duration = Duration::from_millis(5);
const CLIENT_LEFT: &str = "the client of the Lua debugger has left";

/// The arguments of EVAL or EVAL_RO, without the script.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub keys: usize,
    pub slot: Option<Slot>,
    pub read_only: bool,
}

/// Whether the client has got all its earlier replies. The debugger's replies would overtake them.
pub fn may_begin(ctx: &Context<'_>) -> bool {
    ctx.is_alone() && ctx.client.reply.output.pending() == 0
}

/// Runs the script of an EVAL in a session. Afterwards, the connection closes.
pub fn run(ctx: &mut Context<'_>, mode: DebugMode, call: Call) -> Result<(), Error> {
    if !may_begin(ctx) {
        return Err(Error::err("A script cannot be debugged in a pipeline or a transaction"));
    }
    let is_overlaid = mode == DebugMode::Overlay;
    if is_overlaid && ctx.core.scripts.overlay_bytes.is_some() {
        return Err(Error::err("Another client is debugging a script. Try again later."));
    }
    log::info!("A session of the Lua debugger begins for the client {}.", ctx.client.id.0);
    let meter = Meter::new(ctx.args.iter_from(0).map(<[u8]>::len).sum());
    let mut debugger = Debugger::new(ctx.args.at(1));
    let outcome = run_script(ctx, &mut debugger, meter, mode, call);
    log::info!("The session of the Lua debugger has ended for the client {}.", ctx.client.id.0);
    if is_overlaid {
        (ctx.core.scripts.overlay_bytes, ctx.client.script_bytes) = (None, 0);
    }
    // The last log goes before the result.
    let result = std::mem::take(&mut ctx.client.reply.output);
    debugger.end(&mut ctx.client.reply);
    result.iter().for_each(|chunk| ctx.client.reply.raw(chunk));
    ctx.client.flags |= ClientFlags::CLOSE_AFTER_REPLY;
    outcome
}

fn run_script(
    ctx: &mut Context<'_>,
    debugger: &mut Debugger,
    meter: Meter,
    mode: DebugMode,
    Call { keys, slot, read_only }: Call,
) -> Result<(), Error> {
    let mut engine = ctx.core.scripts.debugging_engine().map_err(Error::err)?;
    engine.limit_memory(scripts::memory_limits(ctx));
    let place = engine.define(ctx.args.at(1)).map_err(Error::err)?;
    let script = engine.script(place);
    let job = Job { name: &script.name, flags: script.flags, read_only, is_eval: true, slot };
    let given = ScriptArgs { args: ctx.args, first: 3, keys };
    scripts::run_with_host(ctx, job, |host, reply| {
        let overlay = (mode == DebugMode::Overlay).then(|| Overlay::new(host.core));
        // The scripts of other clients need a buffer meanwhile.
        host.core.scripts.renew_scratch();
        let (wire, resumed_us) = (Wire::default(), clock::monotonic_us());
        let mut session = Session { host, debugger, overlay, wire, meter, resumed_us };
        engine.run(place, given, &mut session, reply)
    })
}

/// Measures all memory of a session: Lua's heap, the copies of keys, their changes and the buffers.
/// The session has what the thread has allocated and not freed, except in the turns for others.
struct Meter {
    /// The balance of the thread without the session.
    others: i64,
}

impl Meter {
    /// Begins with `bytes` that the session has already.
    fn new(bytes: usize) -> Self {
        Meter { others: alloc::thread_balance() - bytes as i64 }
    }

    fn bytes(&self) -> usize {
        usize::try_from(alloc::thread_balance() - self.others).unwrap_or(0)
    }
}

/// The bytes on their way to and from the client.
#[derive(Default)]
struct Wire {
    reply: Reply,
    input: Vec<u8>,
    parser: Parser,
}

impl Wire {
    /// Takes the next command out of the input. An error ends the script.
    fn parse(&mut self) -> Result<Option<OwnedArgs>, &'static str> {
        let bulk_bytes_max = DEBUGGER_INPUT_BYTES_MAX as i64;
        let limits = Limits { bulk_bytes_max, authenticated: true, sender: Sender::Client };
        let mut batch = Batch::default();
        let progress = self.parser.parse(&self.input, &limits, &mut batch, 1);
        let progress = progress.map_err(|_| "protocol error")?;
        let command = (!batch.is_empty()).then(|| batch.args(0, &self.input).to_owned());
        self.input.drain(..progress.consumed);
        if command.is_none() && self.input.len() > DEBUGGER_INPUT_BYTES_MAX {
            return Err("max client buffer reached");
        }
        Ok(command)
    }
}

/// The host of a script under the debugger.
struct Session<'s, 'h> {
    host: &'s mut ScriptHost<'h>,
    debugger: &'s mut Debugger,
    /// `None` with SCRIPT DEBUG SYNC.
    overlay: Option<Overlay>,
    wire: Wire,
    meter: Meter,
    /// The time of the client's last command, on the monotonic clock.
    resumed_us: u64,
}

impl Session<'_, '_> {
    /// Lets the node do its other work. With `may_wait`, the turn may wait for events.
    fn look_after_node(&mut self, may_wait: bool) -> Tick {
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
            core.keyspace.set_touching(true);
            event_loop.turn_beside_script(core, may_wait);
            core.scripts.running = running;
        });
        self.meter = Meter::new(bytes);
        if self.host.core.lifecycle.has_ended() {
            self.host.client.flags |= ClientFlags::CLOSE_ASAP;
        }
        if self.is_closed() { Tick::Kill(CLIENT_LEFT) } else { Tick::Continue }
    }

    fn is_closed(&self) -> bool {
        self.host.client.is(ClientFlags::CLOSE_ASAP)
    }

    /// Sends a part of the log, or else receives more input. Returns whether the session can go on
    /// without a wait.
    fn exchange(&mut self) -> bool {
        let ScriptHost { client, env, .. } = &mut *self.host;
        let Wire { reply, input, .. } = &mut self.wire;
        let wait = if self.overlay.is_some() { Duration::ZERO } else { SYNC_WAIT };
        let moved = env.event_loop.as_mut().and_then(|event_loop| {
            event_loop.exchange(client.token, &mut reply.output, input, wait)
        });
        if moved.is_none() {
            client.flags |= ClientFlags::CLOSE_ASAP;
        }
        moved != Some(0)
    }
}

impl Console for Session<'_, '_> {
    fn debugger(&mut self) -> &mut Debugger {
        self.debugger
    }

    /// The next command runs only after the log is sent. So a client that does not read cannot make
    /// the output grow.
    fn converse(&mut self) -> Input {
        self.debugger.write_log(&mut self.wire.reply);
        while !self.is_closed() {
            if self.wire.reply.output.pending() == 0 {
                match self.wire.parse() {
                    Ok(Some(command)) => {
                        self.resumed_us = clock::monotonic_us();
                        return Input::Command(command);
                    }
                    Ok(None) => {}
                    Err(error) => return Input::Kill(error),
                }
            }
            let may_wait = !self.exchange();
            if let Tick::Kill(error) = self.look_after_node(may_wait) {
                // A part of the log may be unsent, so no further reply can follow.
                if self.wire.reply.output.pending() > 0 {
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
        let patience_ms = match self.host.core.config.busy_reply_threshold {
            0 => PATIENCE_MS,
            threshold_ms => threshold_ms,
        };
        if (clock::monotonic_us() - self.resumed_us) / 1000 >= patience_ms
            && let Some(error) = self.debugger.on_timeout()
        {
            return Tick::Kill(error);
        }
        self.look_after_node(false)
    }

    fn console(&mut self) -> Option<&mut dyn Console> {
        Some(self)
    }
}
