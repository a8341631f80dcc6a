//! One iteration of the event loop: wait for events, and run the subsystems phase by phase.
//!
//! `engine::subsystem` describes the phases and the rule for busy scripts, and `subsystems.rs` says
//! what each subsystem does in them.

use std::io;
use std::time::Duration;

use base::io::clock::CycleClock;
use base::io::net::{Event, PollSource};
use base::resp::Output;
use clients::Client;
use engine::core::{Core, Lifecycle, Now};
use engine::dispatch::{self, Table, sharing};
use engine::subsystem::{LoopServices, Phase, Turn};
use persistence::replication::{Replication, ReplicationEnv};
use scripting::KillReason;

use super::EventLoop;
use super::durability::refuse_unconfirmed;
use super::reconfigure::Reconfiguration;
use super::subsystems::{run_phase, sleep_limit};

impl EventLoop {
    /// Starts loading the dataset. Loading continues in the following iterations.
    pub(super) fn start(&mut self, core: &mut Core) -> io::Result<()> {
        self.process.sample_system(core, &self.cron);
        core.memory.update_peak(core.now().unix_s());
        self.process.announce_start(core);
        self.begin_load(core)?;
        self.turn_started = CycleClock::now();
        self.end_turn(core);
        Ok(())
    }

    /// Waits up to `timeout` for events, and runs one iteration.
    pub(super) fn turn(&mut self, core: &mut Core, timeout: Duration) -> io::Result<()> {
        self.poll.wait(&mut self.events, timeout)?;
        self.turn_started = CycleClock::now();
        core.set_now(Now::read());

        let mut turn = Turn::new(self, core);
        turn.unless_busy(|event_loop, core| wake_cluster(core, event_loop.turn_started));
        turn.always(Self::take_events);

        // These two are not steps of a subsystem, because a failed load ends the loop.
        if core.has_consistent_data() {
            self.poll_load(core)?;
        }
        if core.has_consistent_data() {
            self.poll_aof_load(core)?;
        }

        let turn = &mut Turn::new(self, core);
        run_phase(Phase::Receive, turn);
        run_phase(Phase::Serve, turn);

        self.end_turn(core);
        Ok(())
    }

    /// Finishes an iteration (Redis: beforeSleep). The order matters: changes must reach nodes.conf
    /// and the AOF before clients get their replies.
    fn end_turn(&mut self, core: &mut Core) {
        let turn = &mut Turn::new(self, core);
        run_phase(Phase::Reconfigure, turn);
        run_phase(Phase::Resume, turn);
        run_phase(Phase::Background, turn);

        turn.always(Self::run_tasks);
        // An unblocked command may have changed the cluster configuration again.
        turn.unless_busy(|event_loop, core| {
            if core.cluster.as_ref().is_some_and(|cluster| cluster.wants_save()) {
                event_loop.apply_cluster_changes(core);
            }
        });

        run_phase(Phase::Notify, turn);
        run_phase(Phase::Commit, turn);
        run_phase(Phase::Cleanup, turn);
        if cfg!(debug_assertions) {
            turn.unless_busy(|_, core| check_invariants(core));
        }

        if let Lifecycle::Exiting(code) = *core.lifecycle() {
            self.finish(core);
            core.set_lifecycle(Lifecycle::Exited(code));
        }
    }

    /// Returns how long the next iteration may sleep while waiting for events.
    pub(super) fn timeout(&self, core: &Core) -> Duration {
        if core.has_tasks() { Duration::ZERO } else { sleep_limit(self, core) }
    }

    /// Passes each event of the last poll to the owner of its socket.
    fn take_events(&mut self, core: &mut Core) {
        // The list is moved out of `self`, because handling an event needs `&mut self`.
        let events = std::mem::take(&mut self.events);
        for event in &events {
            match PollSource::of(event.token) {
                PollSource::Client(token) => self.on_client_event(core, token, event),
                PollSource::Waker => self.poll_stop(core),
                PollSource::Signals => self.on_signal(core),
                PollSource::Listener(index) => self.listeners.on_event(index),
                // While the link is connecting, every iteration polls it.
                PollSource::PrimaryLink => core.replication.on_handshake_event(),
                // Every iteration polls these connections anyway.
                PollSource::Export | PollSource::PortProbe => {}
                PollSource::Forward(link) => core.proxy.on_event(link, event),
                PollSource::BusListener(_) | PollSource::Link(_) => {
                    if let Some(bus) = &mut self.bus {
                        bus.on_event(event);
                    }
                }
                PollSource::Handshake(slot) => self.handshakes.on_event(slot),
                PollSource::HttpListener(_) | PollSource::Http(_) => self.http.on_event(event),
            }
        }
        self.events = events;
    }

    /// Sends pending output if the socket has become writable, and queues the client if it has
    /// input.
    fn on_client_event(&mut self, core: &mut Core, token: usize, event: &Event) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        connection.socket.on_event(event);
        let has_input = event.is_readable || connection.socket.is_peer_closed();

        let has_output = |client: &Client| client.reply.output.pending() > 0;
        if event.is_writable && core.clients.get(token).is_some_and(has_output) {
            self.flush(core, token);
        }
        if has_input {
            self.connections.enqueue(token);
        }
    }

    /// Applies changed cluster-wide settings, and performs the cluster's pending actions, such as
    /// saving nodes.conf or changing the role.
    pub(super) fn apply_cluster_changes(&mut self, core: &mut Core) {
        if self.bus.is_some() {
            sharing::apply::poll(core, self.table, &mut |core, change| {
                Reconfiguration::new(self).apply_all(core, change)
            });
        }

        if let Some(bus) = &mut self.bus {
            bus.before_sleep(core);
            if !core.awaits_users() {
                self.connections.unpark_clients();
            }
            if core.follow_group() {
                // Clients whose replies are waiting for replicas must be disconnected too.
                refuse_unconfirmed(core);
            }
            // After a role change, the write log must be switched over before any key is removed.
            self.run_tasks(core);
        }
    }
}

#[inline]
fn wake_cluster(core: &mut Core, cycles: CycleClock) {
    let now = core.now();
    let Some(cluster) = &mut core.cluster else { return };
    cluster.wake(now.ms());

    if cluster.role().has_members() && core.durability.pause_detector.has_missed_time(now, cycles) {
        log::info!("The clocks have jumped apart, so this machine may have been paused.");
        cluster.with_role(|role, cx| role.distrust_lease(cx));
    }
}

fn check_invariants(core: &Core) {
    core.replication.check(&core.log);
    core.durability.check(&core.log);
    if let Some(cluster) = &core.cluster {
        core.migration.slots.check(cluster, &core.log, &core.clients);
    }
}

impl LoopServices for EventLoop {
    #[inline]
    fn table(&self) -> &'static Table {
        self.table
    }

    fn with_replication(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Replication, &mut ReplicationEnv<'_>),
    ) {
        self.replicate(core, call);
    }
}

impl dispatch::EventLoop for EventLoop {
    fn turn_inside_script(&mut self, core: &mut Core) {
        core.report_writes();
        if !core.lifecycle().has_ended()
            && let Err(error) = self.turn(core, Duration::ZERO)
        {
            log::debug!("Can't poll for events while a script runs: {error}");
        }

        let is_replaced = core.is_replaced_while_busy();
        let has_ended = core.lifecycle().has_ended();
        let Some(script) = &mut core.scripts.running else { return };
        if has_ended {
            script.killed = Some(KillReason::Exit);
        } else if is_replaced {
            script.killed = Some(KillReason::Replaced);
        }
    }

    fn turn_beside_script(&mut self, core: &mut Core, may_wait: bool) {
        let timeout = if may_wait { self.timeout(core) } else { Duration::ZERO };
        if !core.lifecycle().has_ended()
            && let Err(error) = self.turn(core, timeout)
        {
            log::error!("{error}");
            core.set_lifecycle(Lifecycle::Exited(1));
        }
    }

    fn exchange(
        &mut self,
        token: usize,
        output: &mut Output,
        input: &mut Vec<u8>,
        wait: Duration,
    ) -> Option<usize> {
        self.connections.get_mut(token)?.exchange(output, input, wait)
    }
}
