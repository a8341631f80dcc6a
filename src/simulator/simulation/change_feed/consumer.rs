//! A consumer that checks each section of the feed against the guarantees of its run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use base::io::clock;
use base::io::simulated::{self, HostId};
use base::rng::Rng;
use change_feed::wire::{
    FeedCommand, FeedCursor, FeedPosition, FeedRecord, ResetReason, Section, SectionHeader,
    SlotCursor,
};
use consensus::slot_map::{RangeMap, Slots};

use super::contents::{Contents, read_list};
use super::mirror::{Lists, Mirror, covers};
use super::{AMPLE_RETENTION, Source};
use crate::simulation::faults::{Fault, up_to};
use crate::simulation::healing::eventually;
use crate::simulation::history::{Access, Anomaly, Finding};
use crate::simulation::plan::pick;
use crate::simulation::workload::History;
use crate::simulation::{ms, server_log, sleep, spawn};

/// One in this many replies is dropped, as if the consumer had crashed before storing its cursor.
const DROPS_EVERY: u64 = 16;
/// One in this many requests is followed by a pause of several node timeouts.
const PAUSES_EVERY: u64 = 60;

/// The lines of the server log after which a node has no older changes.
const LOG_LOSSES: [&str; 2] = ["Server initialized", "REPLICA sync: Loading DB in memory"];

fn has_lost_log(node: HostId, since: Duration) -> bool {
    LOG_LOSSES.iter().any(|words| server_log::has_logged(node, words, since))
}

pub struct Consumer {
    source: Rc<Source>,
    state: RefCell<ConsumerState>,
}

struct ConsumerState {
    source: Rc<Source>,
    cursor: FeedCursor,
    mirror: Mirror,
    /// The simulated time of the last request that reached the end of each slot's log.
    caught_up: RangeMap<Duration>,
    /// The resolved time of each slot, with the ID of the log whose primary has reported it. The
    /// clock of another primary may be behind.
    promises: RangeMap<(u64, u64)>,
    /// The lists that resets have discarded, until their slots are copied again.
    discarded: Lists,
    /// The unit in which each value was appended to a list of database 0.
    units: BTreeMap<Vec<u8>, FeedPosition>,
}

impl Consumer {
    pub fn start(source: &Rc<Source>, rng: Rng) -> Rc<Consumer> {
        let state = RefCell::new(ConsumerState {
            source: Rc::clone(source),
            cursor: FeedCursor::start(&Slots::all()),
            mirror: Mirror::new(),
            caught_up: Slots::all().filter_map(|()| Some(Duration::ZERO)),
            promises: RangeMap::default(),
            discarded: Lists::new(),
            units: BTreeMap::new(),
        });
        let consumer = Rc::new(Consumer { source: Rc::clone(source), state });
        spawn(Rc::clone(&consumer).run(rng));
        consumer
    }

    async fn run(self: Rc<Self>, mut rng: Rng) {
        let timeout = self.source.plan.timeout;
        let usual_pause = ms(pick(&mut rng, &[40, 200]));
        // After a late start, the first snapshot has more to copy, and meets the faults.
        sleep(timeout * pick(&mut rng, &[0, 0, 8])).await;

        while !self.source.is_finished.get() {
            let began = simulated::now();
            let cursor = self.state.borrow().cursor.clone();
            let sections = self.source.read(&cursor, &mut rng).await;
            if rng.below(DROPS_EVERY) > 0 {
                for section in &sections {
                    self.state.borrow_mut().consume(section, began);
                }
            }

            let pause = if began < self.source.end && rng.below(PAUSES_EVERY) == 0 {
                4 * timeout
            } else if sections.iter().any(|section| !section.header.is_at_end) {
                ms(20)
            } else if began < self.source.end {
                usual_pause
            } else {
                timeout
            };
            sleep(up_to(pause, &mut rng)).await;
        }
    }

    /// Waits until the mirror equals the source, and the resolved time has passed the present.
    pub async fn verify(&self, history: &History) -> Result<(), Finding> {
        let nodes = &self.source.nodes;
        let read_clock = |node| nodes.look(node, |_| clock::unix_ms());
        let present_ms = nodes.deployed().into_iter().filter_map(read_clock).min().unwrap_or(0);
        let wrong = |evidence| Finding { anomaly: Anomaly::WrongFeed, evidence };

        eventually(async || {
            let state = self.state.borrow();
            let expected = Contents::of_primaries(nodes);
            if expected.open_slots.is_empty() && state.cursor.resolved_ms() < present_ms {
                return Err(wrong(format!("{:?} does not reach {present_ms}", state.cursor)));
            }
            expected.compare(&state.mirror.contents()).map_err(wrong)
        })
        .await?;

        let state = self.state.borrow();
        for operation in history.borrow().iter() {
            if let [Access::Append(_, first), Access::Append(_, second)] = &operation.accesses[..] {
                let units =
                    [first, second].map(|value| state.units.get(value.to_string().as_bytes()));
                if units[0] != units[1] {
                    return Err(wrong(format!("{operation} is split into {units:?}")));
                }
            }
        }
        Ok(())
    }
}

impl ConsumerState {
    /// `began` is the simulated time at which the section was requested.
    fn consume(&mut self, section: &Section, began: Duration) {
        let header = &section.header;
        if header.from != header.to {
            simulated::trace(format_args!("feed: {header:?}"));
        }

        for record in &section.records {
            simulated::trace(format_args!("feed:   {record:?}"));
            match record {
                FeedRecord::Change { position, time_ms, commands } => {
                    self.check_time(header, position, *time_ms);
                    self.replay(header, commands);
                    for command in commands {
                        if command.db == 0 && command.args[0].eq_ignore_ascii_case(b"RPUSH") {
                            self.units.insert(command.args[2].to_vec(), *position);
                        }
                    }
                }
                FeedRecord::Flush { position, time_ms, db } => {
                    self.check_time(header, position, *time_ms);
                    self.mirror.clear(header, *db);
                }
                FeedRecord::Reset { reason } => {
                    self.check_reason(header, *reason);
                    if *reason == ResetReason::Behind {
                        self.check_is_ancestor(header, began);
                    }
                    if matches!(header.from, SlotCursor::At(_)) {
                        self.discarded.extend(self.mirror.lists(header));
                    }
                    self.mirror.clear(header, None);
                }
                FeedRecord::Copy { commands } => self.replay(header, commands),
                FeedRecord::Copied { .. } => self.check_discarded(header),
            }
        }

        if header.is_at_end {
            self.caught_up.set_all(&header.slots.filter_map(|()| Some(began)));
        }

        // A section without records can lead through several shards, each with its own clock.
        let has_one_clock = header.from == header.to || !section.records.is_empty();
        if has_one_clock && let SlotCursor::At(position) = header.to {
            let before = self.cursor.0.within(&header.slots);
            let advanced = before.select(|progress| progress.resolved_ms < header.resolved_ms);
            let promise = (header.resolved_ms, position.id);
            self.promises.set_all(&advanced.filter_map(|()| Some(promise)));
        }
        self.cursor.advance(header);
    }

    fn replay(&mut self, header: &SectionHeader, commands: &[FeedCommand]) {
        for command in commands {
            if let Err(problem) = self.mirror.replay(header, command) {
                self.source.report(Anomaly::WrongFeed, problem);
            }
        }
    }

    fn has_fault(&self, faults: &[Fault]) -> bool {
        faults.iter().any(|fault| self.source.plan.faults.contains(fault))
    }

    /// No change may arrive with a time that was already reported as resolved.
    fn check_time(&self, header: &SectionHeader, position: &FeedPosition, time_ms: u64) {
        if self.has_fault(&[Fault::ClockJump, Fault::ClockLeap]) {
            return;
        }

        for (_, &(resolved_ms, id)) in self.promises.within(&header.slots).iter() {
            if id == position.id && time_ms <= resolved_ms {
                let problem = format!("{position} has the time {time_ms}, after {resolved_ms}");
                self.source.report(Anomaly::WrongFeed, problem);
            }
        }
    }

    fn check_reason(&self, header: &SectionHeader, reason: ResetReason) {
        let count: usize = header.slots.iter().map(|(span, ())| span.count()).sum();
        let may_have_moved = self.has_fault(&[Fault::Reshard, Fault::HalfReshard])
            && count <= self.source.plan.tags().len();

        let (is_justified, anomaly) = match reason {
            ResetReason::Start => (!matches!(header.from, SlotCursor::At(_)), Anomaly::WrongFeed),
            ResetReason::Behind => (self.may_be_behind(&header.slots), Anomaly::NeedlessReset),
            ResetReason::Moved => (may_have_moved, Anomaly::NeedlessReset),
            // A fault can lose the notice by which the target learns the lineage.
            ResetReason::Diverged => (may_have_moved, Anomaly::NeedlessReset),
        };
        if !is_justified {
            self.source.report(anomaly, format!("{header:?} is reset as {}", reason.name()));
        }
    }

    /// Whether a node that the consumer needs may have dropped changes that it has not read.
    fn may_be_behind(&self, slots: &Slots) -> bool {
        let Source { nodes, plan, .. } = &*self.source;
        let disk_faults = [Fault::FullDisk, Fault::FailingDisk, Fault::HungDisk];
        if plan.feed.is_some_and(|feed| feed.retention != AMPLE_RETENTION)
            || self.has_fault(&disk_faults)
        {
            return true;
        }

        let caught_up = self.caught_up.within(slots).iter().map(|(_, &time)| time).min();
        let since = caught_up.unwrap_or_default().saturating_sub(plan.timeout);
        // The nodes of a dissolved shard take its log with them.
        let may_dissolve = self.has_fault(&[Fault::Scale, Fault::Resize]);
        (0..nodes.count()).any(|node| {
            let is_replica = nodes.look(node, |server| server.core.is_replica()) == Some(true);
            let lacks_log = !nodes.is_deployed(node) || has_lost_log(node, since);
            lacks_log && (may_dissolve || !is_replica)
        })
    }

    /// `behind` claims that the source still has everything that the consumer has.
    fn check_is_ancestor(&mut self, header: &SectionHeader, began: Duration) {
        let nodes = &self.source.nodes;
        if nodes.hosts().any(|node| has_lost_log(node, began)) {
            return;
        }

        for (name, old) in self.mirror.lists(header) {
            let may_have_it = |node| {
                let list = nodes.look(node, |server| read_list(&server.core, &name));
                list.is_none_or(|list| list.starts_with(&old))
            };
            if !nodes.deployed().into_iter().any(may_have_it) {
                self.source.report(Anomaly::WrongFeed, format!("behind hides a loss in {name:?}"));
            }
        }
    }

    /// Compares a new copy with the lists that its reset has discarded.
    fn check_discarded(&mut self, header: &SectionHeader) {
        let copied = self.mirror.lists(header);
        for (name, old) in std::mem::take(&mut self.discarded) {
            let new = copied.get(&name);
            if !covers(header, name.0, name.1.as_bytes()) {
                self.discarded.insert(name, old);
            } else if !new.is_some_and(|new| new.starts_with(&old)) {
                let problem = format!("the feed had {name:?} = {old:?}, and then {new:?}");
                self.source.report(Anomaly::VanishedWrite, problem);
            }
        }
    }
}
