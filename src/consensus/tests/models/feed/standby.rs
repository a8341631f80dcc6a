//! The model of two sites, each of which can be the standby of the other. Two followers read a
//! section each, and apply it at any later time or never. Site 0 begins as the source.
//!
//! The model assumes that no adoption for a failback stays in flight across a DEMOTE. Every demoted
//! slot has the same cursor, so the compare-and-set would not notice the writes before that DEMOTE.

use std::collections::{BTreeMap, BTreeSet};

use redis_rust_consensus::lineage::{CopyRole, FeedPosition, ReadDecision, ResetReason};

use super::bounds::{Bounds, require, spend};
use super::log::{Commands, Data, FIRST_WRITE, Log, includes};
use super::reader::Cursor;
use crate::explore::{self, Model, Violation};

const FOLLOWERS: usize = 2;
/// A lone follower needs fewer sections than this to catch up.
const SECTIONS_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum SlotCursor {
    Start,
    /// A snapshot of the source is arriving, in a single piece.
    Copying(Cursor),
    At(FeedPosition),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Role {
    Ordinary,
    Standby(SlotCursor),
    /// A complete slot was promoted.
    Promoted {
        source: FeedPosition,
        own: FeedPosition,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Records {
    Reset(ResetReason),
    /// These writes are added. They come from the log or from a snapshot.
    Writes(Data),
    /// The source has been reset as a standby, and now has this data.
    Replaced(Data),
    Adoption,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Section {
    site: usize,
    from: SlotCursor,
    to: SlotCursor,
    records: Records,
}

/// The first number in each step is a site.
#[derive(Clone, Copy, Debug)]
enum Step {
    Write(usize),
    /// A node with this many units of the log takes over.
    Lose(usize, usize),
    Demote(usize),
    /// PROMOTE FORCE
    Promote(usize),
    /// A follower reads the site's state, and the next section from the other site.
    Read {
        site: usize,
        is_retained: bool,
    },
    Apply {
        section: Section,
        resync: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Site {
    log: Log,
    /// The role after each unit of the log.
    roles: Vec<Role>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    budget: Bounds,
    sites: [Site; 2],
    in_flight: BTreeSet<Section>,
    last_write: Data,
    /// The data at every position that a log has ever had.
    truth: BTreeMap<FeedPosition, Data>,
}

struct StandbyModel {
    has_failed_back: bool,
}

/// Explores all states within the bounds, and returns their number.
pub fn exhaust(bounds: Bounds) -> usize {
    let sites = [0, 1].map(|number| {
        let mut log = Log::new(0, number);
        log.set_role(CopyRole::Whole, None);
        Site { log, roles: Vec::new() }
    });
    let (in_flight, truth) = Default::default();
    let mut state = State { budget: bounds, sites, in_flight, last_write: FIRST_WRITE, truth };
    state.sites[0].log.write(FIRST_WRITE);
    state.end_unit(0, Role::Ordinary);
    state.end_unit(1, Role::Standby(SlotCursor::Start));

    let mut model = StandbyModel { has_failed_back: false };
    let states = explore::exhaust(&mut model, &state);
    assert!(model.has_failed_back || bounds.switches < 2, "no failback takes place");
    states
}

impl Model for StandbyModel {
    type State = State;
    type Step = Step;

    fn steps(&self, state: &State) -> (Vec<Step>, Vec<Step>) {
        let mut steps = Vec::new();
        for (site, Site { log, .. }) in state.sites.iter().enumerate() {
            steps.extend([Step::Write(site), Step::Demote(site), Step::Promote(site)]);
            steps.extend([true, false].map(|is_retained| Step::Read { site, is_retained }));
            if state.budget.losses > 0 {
                steps.extend((0..log.units.len()).map(|kept| Step::Lose(site, kept)));
            }
        }
        for &section in &state.in_flight {
            steps.extend([true, false].map(|resync| Step::Apply { section, resync }));
        }
        (Vec::new(), steps)
    }

    fn take(&mut self, state: &State, step: Step) -> Result<Option<State>, Violation> {
        let mut next = state.clone();
        if next.take(step).is_none() {
            return Ok(None);
        }

        if let Step::Apply { section, resync: false } = step
            && let SlotCursor::Copying(snapshot) = section.to
            && !includes(snapshot.data, state.data(section.site))
            && !state.was_reset(1 - section.site)
        {
            return Err("a standby discards the only copy of a write without RESYNC");
        }
        next.check_positions()?;
        Ok(Some(next))
    }

    /// From any state, a lone follower with RESYNC makes a standby equal to its source.
    fn check_rest(&mut self, state: &State) -> Result<(), Violation> {
        for site in (0..2).filter(|&site| matches!(state.role(site), Role::Standby(_))) {
            let mut state = state.clone();
            for _ in 0..SECTIONS_MAX {
                let Some(section) = state.read(site, true) else { break };
                self.has_failed_back |= section.records == Records::Adoption;
                state.apply(section, true).ok_or("a lone follower is refused")?;
                state.check_positions()?;
            }
            if state.read(site, true).is_some() || state.data(site) != state.data(1 - site) {
                return Err("a standby does not catch up");
            }
        }
        Ok(())
    }

    fn describe_step(step: Step) -> String {
        format!("{step:?}")
    }

    fn describe_change(old: &State, new: &State) -> Vec<String> {
        let changed = (0..2).filter(|&site| old.sites[site] != new.sites[site]);
        changed
            .map(|site| format!("{site}: {:?}, data {:b}", new.role(site), new.data(site)))
            .collect()
    }
}

impl State {
    fn role(&self, site: usize) -> Role {
        *self.sites[site].roles.last().expect("a log is never empty")
    }

    fn data(&self, site: usize) -> Data {
        self.sites[site].log.last().data
    }

    /// Whether a site has ever deleted its keys as a standby. That is a change in its own feed.
    fn was_reset(&self, site: usize) -> bool {
        self.sites[site].log.units.iter().any(|unit| unit.commands == Commands::Internal)
    }

    /// Commits the new units of a site, which leave it in `role`.
    fn end_unit(&mut self, site: usize, role: Role) {
        let Site { log, roles } = &mut self.sites[site];
        log.commit();
        for index in roles.len()..log.units.len() {
            roles.push(role);
            self.truth.insert(log.position_at(index + 1), log.units[index].data);
        }
    }

    fn set_role(&mut self, site: usize, role: Role) {
        let data = self.data(site);
        self.sites[site].log.push(Commands::None, data);
        self.end_unit(site, role);
    }

    fn check_positions(&self) -> Result<(), Violation> {
        for site in 0..2 {
            if let Role::Standby(SlotCursor::At(position)) = self.role(site)
                && self.truth.get(&position) != Some(&self.data(site))
            {
                return Err("a complete standby differs from its source at its position");
            }
        }
        Ok(())
    }

    /// Returns `None` if the step is impossible.
    fn take(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Write(site) => {
                spend(&mut self.budget.writes)?;
                require(!matches!(self.role(site), Role::Standby(_)))?;
                self.last_write <<= 1;
                self.sites[site].log.write(self.last_write);
                self.end_unit(site, self.role(site));
            }
            Step::Lose(site, kept) => {
                spend(&mut self.budget.losses)?;
                let Site { log, roles } = &mut self.sites[site];
                log.fail_over(kept, true);
                if log.last().role != CopyRole::Whole {
                    log.set_role(CopyRole::Whole, None);
                }
                roles.truncate(kept);
                let role = roles.last().copied().unwrap_or(Role::Ordinary);
                self.end_unit(site, role);
            }
            Step::Demote(site) => {
                spend(&mut self.budget.switches)?;
                require(!matches!(self.role(site), Role::Standby(_)))?;
                self.in_flight.retain(|section| section.records != Records::Adoption);
                self.set_role(site, Role::Standby(SlotCursor::Start));
            }
            Step::Promote(site) => {
                spend(&mut self.budget.switches)?;
                let Role::Standby(cursor) = self.role(site) else { return None };
                let log = &self.sites[site].log;
                let own = log.position_at(log.visible);
                match cursor {
                    SlotCursor::At(source) => self.set_role(site, Role::Promoted { source, own }),
                    _ => self.set_role(site, Role::Ordinary),
                }
            }
            Step::Read { site, is_retained } => {
                spend(&mut self.budget.sections)?;
                require(self.in_flight.len() < FOLLOWERS)?;
                let section = self.read(site, is_retained)?;
                require(self.in_flight.insert(section))?;
            }
            Step::Apply { section, resync } => {
                self.in_flight.remove(&section);
                self.apply(section, resync)?;
            }
        }
        Some(())
    }

    /// The next section for a standby, or `None` if it has caught up. Without `is_retained`, the
    /// source has dropped its log and its snapshots.
    fn read(&self, site: usize, is_retained: bool) -> Option<Section> {
        let Role::Standby(from) = self.role(site) else { return None };
        let log = &self.sites[1 - site].log;
        let snapshot = Cursor { position: log.position_at(log.visible), data: log.last().data };
        let reset = |reason| (SlotCursor::Copying(snapshot), Records::Reset(reason));

        let (to, records) = match (from, self.role(1 - site)) {
            (SlotCursor::Start, Role::Promoted { source, own })
                if self.is_unchanged_since(site, source) =>
            {
                (SlotCursor::At(own), Records::Adoption)
            }
            (SlotCursor::Copying(Cursor { position, data }), _) if is_retained => {
                (SlotCursor::At(position), Records::Writes(data))
            }
            (SlotCursor::Start | SlotCursor::Copying(_), _) => reset(ResetReason::Start),
            (SlotCursor::At(position), _) => match log.decide(position) {
                ReadDecision::Lost(reason) => reset(reason),
                ReadDecision::Here { .. } if is_retained => {
                    let offset = position.offset as usize;
                    let unit = log.units.get(offset)?;
                    let records = match unit.commands {
                        Commands::None => Records::Writes(0),
                        Commands::Write(write) => Records::Writes(write),
                        Commands::Internal => Records::Replaced(unit.data),
                    };
                    (SlotCursor::At(log.position_at(offset + 1)), records)
                }
                ReadDecision::Here { .. } => reset(ResetReason::Behind),
                _ => return None,
            },
        };
        Some(Section { site, from, to, records })
    }

    fn is_unchanged_since(&self, site: usize, position: FeedPosition) -> bool {
        let log = &self.sites[site].log;
        let mut later = log.units.iter().skip(position.offset as usize);
        matches!(log.decide(position), ReadDecision::Here { .. })
            && later.all(|unit| unit.commands == Commands::None)
    }

    /// CHANGES APPLY. Returns `None` if it is refused.
    fn apply(&mut self, section: Section, resync: bool) -> Option<()> {
        let Section { site, from, to, records } = section;
        require(self.role(site) == Role::Standby(from))?;

        let data = self.data(site);
        let log = &mut self.sites[site].log;
        match records {
            Records::Reset(reason) => {
                let lacks_position = from == SlotCursor::Start && data != 0;
                require(resync || reason != ResetReason::Diverged && !lacks_position)?;
                log.push(if data == 0 { Commands::None } else { Commands::Internal }, 0);
            }
            Records::Adoption | Records::Writes(0) => log.push(Commands::None, data),
            Records::Writes(writes) => log.write(writes),
            Records::Replaced(data) => log.push(Commands::Internal, data),
        }
        self.end_unit(site, Role::Standby(to));
        Some(())
    }
}
