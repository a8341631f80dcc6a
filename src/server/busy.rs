//! Requests that may run a script. During a long script, the node serves other clients. Such a
//! request therefore needs both `&mut Core` and `&mut Node`. So `Core` is moved out of `Node` while
//! the request runs. The request gets the core and the rest of the node separately.
//! Whenever a busy script pauses, `dispatch::scripts` lends `Core` to the node for one turn of the
//! loop.

use std::time::Duration;

use super::Node;
use super::requests::may_run_scripts;
use crate::clients::Client;
use crate::config::Config;
use crate::core::{Core, Now};
use crate::dispatch::EventLoop;
use crate::dispatch::execute::{self, Outcome, Request};
use crate::scripting::Kill;

impl Node {
    /// Runs a request with the core taken out of the node.
    #[cold]
    pub(crate) fn run_lending(&mut self, client: &mut Client, request: &Request<'_>) -> Outcome {
        let table = self.table;
        self.lend(|core, node| execute::process(core, client, table, Some(node), request))
    }

    /// Runs a command of the append-only file.
    pub(crate) fn replay(&mut self, client: &mut Client, request: &Request<'_>) {
        let table = self.table;
        if may_run_scripts(client, request) {
            self.lend(|core, node| execute::replay(core, client, table, Some(node), request));
        } else {
            execute::replay(&mut self.core, client, table, None, request);
        }
    }

    /// Runs a command of the primary.
    pub(crate) fn run_from_primary(&mut self, client: &mut Client, request: &Request<'_>) {
        let table = self.table;
        if may_run_scripts(client, request) {
            self.lend(|core, node| execute::apply(core, client, table, Some(node), request));
        } else {
            execute::apply(&mut self.core, client, table, None, request);
        }
    }

    /// Calls `run` with the core and the rest of the node.
    fn lend<R>(&mut self, run: impl FnOnce(&mut Core, &mut Node) -> R) -> R {
        let stand_in = self.stand_in.take().unwrap_or_else(stand_in);
        let mut core = std::mem::replace(&mut self.core, stand_in);
        let result = run(&mut core, self);
        self.stand_in = Some(std::mem::replace(&mut self.core, core));
        result
    }
}

impl EventLoop for Node {
    fn turn_inside_script(&mut self, core: &mut Core) {
        std::mem::swap(&mut *self.core, core);
        if !self.has_ended()
            && let Err(error) = self.turn(Duration::ZERO)
        {
            log::debug!("Can't poll for events while a script runs: {error}");
        }
        if self.has_ended()
            && let Some(script) = &mut self.core.scripts.running
        {
            script.killed = Some(Kill::Exit);
        }
        std::mem::swap(&mut *self.core, core);
    }
}

/// Creates an empty core, which takes the place of the real one.
#[cold]
fn stand_in() -> Box<Core> {
    Box::new(Core::new(Config::default(), Vec::new(), Now::default()))
}
