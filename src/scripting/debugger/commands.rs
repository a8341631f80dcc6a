//! The commands of the debugger. They run in Lua's hook, while the script is stopped.
//!
//! The debugger belongs to the host, and reading a table or evaluating code needs the host to check
//! whether the script may continue. These commands therefore borrow the debugger only briefly.

use std::ops::ControlFlow;

use base::numbers::parse_i64;
use base::resp::{Args, Output};

use super::{Debugger, Input, RunMode, show, with_debugger};
use crate::host::{Tick, with_host};
use crate::run::ScriptFailure;
use crate::stack::stopped::{Evaluated, Stopped};
use crate::stack::{StackValue, Walk};

const BREAKPOINTS_MAX: usize = 64;
/// The lowest limit of `maxlen`.
const SHOWN_BYTES_MIN: usize = 60;

const HELP: &str = "\
Redis Lua debugger help:
[h]elp               Show this text.
[s]tep, [n]ext       Run the current line, and stop again.
[c]ontinue           Run to the next breakpoint.
[l]ist [line] [ctx]  Show a line with ctx lines before and after it.
                     Line 0 is the current line.
[w]hole              Show the whole script.
[p]rint              Show the local variables of the current function.
[p]rint <var>        Show a local variable, KEYS or ARGV.
[b]reak              Show the breakpoints.
[b]reak <line>       Add a breakpoint.
[b]reak -<line>      Remove a breakpoint.
[b]reak 0            Remove all breakpoints.
[t]race              Show the functions that are running.
[e]val <code>        Run Lua code. It does not see local variables.
[r]edis <cmd>        Run a command. 'server' and 'v' do the same.
[m]axlen [len]       Show or set the length at which values are cut off.
                     0 means no limit.
[a]bort              End the script. In sync mode, its changes stay.

Functions for scripts:
redis.debug(...)     Show values in the debugger.
redis.breakpoint()   Stop before the next line.";

/// Called before each line of Lua code. If the script should stop there, serves debugger commands
/// until the client resumes or aborts it.
pub(crate) fn before_line(script: &Stopped<'_>) -> Tick {
    let Some(line) = script.line() else { return Tick::Continue };
    let Some(reason) = with_debugger(|debugger| debugger.reach(line)).flatten() else {
        return Tick::Continue;
    };
    with_debugger(|debugger| {
        debugger.mode = RunMode::Stopped;
        debugger.log(format!("* Stopped at {line}, stop reason = {reason}"));
        debugger.log_source(line, 0);
    });

    let mode = loop {
        if script.is_killed() {
            return Tick::Continue;
        }
        let request = match with_host(|host| Some(host.console()?.converse())).flatten() {
            Some(Input::Command(request)) => request,
            Some(Input::Kill(error)) => return Tick::Kill(error),
            Some(Input::Left) | None => break RunMode::Unattended,
        };
        match request.args().at(0).to_ascii_lowercase().as_slice() {
            b"s" | b"step" | b"n" | b"next" => break RunMode::Stepping,
            b"c" | b"continue" => break RunMode::Running,
            b"a" | b"abort" => return Tick::Kill("script aborted for user request"),
            name => inspect(script, name, request.args()),
        }
    };
    with_debugger(|debugger| debugger.mode = mode);
    Tick::Continue
}

/// Runs a command after which the script is still stopped.
fn inspect(script: &Stopped<'_>, name: &[u8], args: Args<'_>) {
    match name {
        b"t" | b"trace" => trace(script),
        b"p" | b"print" if args.len() == 2 => print_variable(script, args.at(1)),
        b"p" | b"print" => print_locals(script),
        b"e" | b"eval" => evaluate(script, &args.iter_from(1).collect::<Vec<_>>().join(&b' ')),
        b"r" | b"redis" | b"v" | b"valkey" | b"server" if args.len() > 1 => call(args.skip(1)),
        _ => _ = with_debugger(|debugger| debugger.run(name, args)),
    }
}

/// Logs the call stack, with the current line of each function.
fn trace(script: &Stopped<'_>) {
    for frame in script.frames() {
        let word = if frame.is_innermost { "In" } else { "From" };
        with_debugger(|debugger| {
            debugger.log(format!("{word} {}:", frame.name.as_deref().unwrap_or("top level")));
            debugger.log_source(frame.line, 0);
        });
    }
}

fn log_value(walk: &mut Walk<'_>, prefix: &[u8], item: StackValue<'_>) {
    let mut line = prefix.to_vec();
    show::value(
        &mut line,
        with_debugger(|debugger| debugger.value_room()).unwrap_or(0),
        walk,
        item,
    );
    with_debugger(|debugger| debugger.log_value(line));
}

/// Logs the innermost local variable with this name, or else the global KEYS or ARGV.
fn print_variable(script: &Stopped<'_>, wanted: &[u8]) {
    let search = script.visit_locals(usize::MAX, |walk, name, item| {
        if name != wanted {
            return ControlFlow::Continue(());
        }
        log_value(walk, b"<value> ", item);
        ControlFlow::Break(())
    });
    if search.is_break() {
        return;
    }

    if matches!(wanted, b"KEYS" | b"ARGV") {
        let code = [b"return ", wanted].concat();
        script.evaluate(&code, |walk, _, item| log_value(walk, b"<value> ", item));
    } else {
        with_debugger(|debugger| debugger.log("No such variable."));
    }
}

fn print_locals(script: &Stopped<'_>) {
    let mut is_empty = true;
    let _ = script.visit_locals(1, |walk, name, item| {
        is_empty = false;
        log_value(walk, &[b"<value> ", name, b" = "].concat(), item);
        ControlFlow::Continue(())
    });
    if is_empty {
        with_debugger(|debugger| debugger.log("No local variables in the current context."));
    }
}

/// Evaluates `code` as an expression, or as statements if it does not parse as one.
fn evaluate(script: &Stopped<'_>, code: &[u8]) {
    let log_result = |walk: &mut Walk<'_>, outcome: Evaluated, item: StackValue<'_>| {
        let room = with_debugger(|debugger| debugger.log_room()).unwrap_or(0);
        let message = match (outcome, item) {
            (Evaluated::Value, _) => return log_value(walk, b"<retval> ", item),
            (_, StackValue::Table(_)) => ScriptFailure::of_value(walk, item).line,
            _ => item.describe().iter().take(room).copied().collect::<Vec<u8>>(),
        };
        with_debugger(|debugger| debugger.log([b"<error> ", &message[..]].concat()));
    };

    let is_expression = script.evaluate(&[b"return ", code].concat(), |walk, outcome, item| {
        let is_expression = outcome != Evaluated::SyntaxError;
        if is_expression {
            log_result(walk, outcome, item);
        }
        is_expression
    });
    if !is_expression {
        script.evaluate(code, log_result);
    }
}

/// Runs a command as the script would.
fn call(args: Args<'_>) {
    let mut reply = Output::default();
    let Some(outcome) = with_host(|host| host.call(args, &mut reply)) else { return };
    let outcome = outcome.as_ref().map(|()| &reply).map_err(String::as_str);
    with_debugger(|debugger| debugger.log_command(args, outcome));
}

/// The commands that do not need Lua.
impl Debugger {
    fn run(&mut self, name: &[u8], args: Args<'_>) {
        let number = |index| usize::try_from(parse_i64(args.get(index)?)?).ok();
        match name {
            b"h" | b"help" => {
                for line in HELP.lines() {
                    self.log(line);
                }
            }
            b"w" | b"whole" => self.log_source(1, usize::MAX),
            b"l" | b"list" => {
                let middle = number(1).filter(|&line| line > 0).unwrap_or(self.line);
                self.log_source(middle, number(2).unwrap_or(5));
            }
            b"b" | b"break" if args.len() == 1 => self.list_breakpoints(),
            b"b" | b"break" => {
                for arg in args.iter_from(1) {
                    self.change_breakpoint(arg);
                }
            }
            b"m" | b"maxlen" => self.limit_values(number(1)),
            _ => {
                self.log("<error> Unknown Redis Lua debugger command or wrong number of arguments.")
            }
        }
    }

    fn list_breakpoints(&mut self) {
        if self.breakpoints.is_empty() {
            self.log("No breakpoints set. Use 'b <line>' to add one.");
            return;
        }
        self.log(format!("{} breakpoints set:", self.breakpoints.len()));
        for line in self.breakpoints.clone() {
            self.log_source(line, 0);
        }
    }

    /// Adds a breakpoint for a positive line number, removes one for a negative number, and removes
    /// all for 0.
    fn change_breakpoint(&mut self, arg: &[u8]) {
        let Some(number) = parse_i64(arg) else {
            self.log([b"Invalid argument:'", arg, b"'"].concat());
            return;
        };

        let line = number.unsigned_abs() as usize;
        let answer = match number {
            0 => {
                self.breakpoints.clear();
                "All breakpoints removed."
            }
            ..0 if self.breakpoints.remove(&line) => "Breakpoint removed.",
            ..0 => "No breakpoint in the specified line.",
            _ if self.breakpoints.len() == BREAKPOINTS_MAX => "Too many breakpoints set.",
            _ if line <= self.lines().count() && self.breakpoints.insert(line) => {
                self.log_source(line, 1);
                return;
            }
            _ => "Wrong line number.",
        };
        self.log(answer);
    }

    /// Runs `maxlen`: sets the length at which values are cut off, if given, and logs it.
    fn limit_values(&mut self, bytes: Option<usize>) {
        if let Some(bytes) = bytes {
            self.shown_bytes_max = if bytes == 0 { 0 } else { bytes.max(SHOWN_BYTES_MIN) };
            self.knows_limit = true;
        }
        match self.shown_bytes_max {
            0 => self.log("<value> replies are unlimited."),
            bytes => self.log(format!("<value> replies are truncated at {bytes} bytes.")),
        }
    }
}
