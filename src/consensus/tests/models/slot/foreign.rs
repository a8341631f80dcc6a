//! A model of Redis or Valkey primaries, which follow the rules of Redis 7.2, and of their
//! interactions with the real code. Every new config epoch is unique, so there are no epoch
//! collisions.

use redis_rust_consensus::slot_map::{PeerShard, ShardEnd, ShardRoute, SlotCommand};

use super::Id;
use super::bounds::{Bounds, Extra};
use super::messages::Late;
use super::node::{Announcement, Event, Heartbeat, Key, Log};
use super::properties::has_copy;
use super::steps::{Step, Steps, Stop, attempt, execute};
use super::world::{Link, REPLACED, Seat, State, World};
use crate::shared::Shared;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Foreign {
    /// What this primary says about itself.
    pub own: Heartbeat,
    /// The last heartbeat of the slot's owner, if that is another shard.
    pub other: Option<Heartbeat>,
    pub key: Key,
    is_importing: bool,
}

impl Foreign {
    pub fn new(own: Heartbeat, key: Key) -> Foreign {
        Foreign { own, other: None, key, is_importing: false }
    }

    pub fn as_peer(&self) -> PeerShard {
        PeerShard::Foreign { config_epoch: self.own.config_epoch.into() }
    }

    pub fn owner(&self) -> Option<Heartbeat> {
        if self.own.claims { Some(self.own) } else { self.other }
    }

    /// Redis: clusterUpdateSlotsConfigWith.
    pub fn hear(&mut self, heartbeat: Heartbeat) {
        let Heartbeat { shard, config_epoch, claims } = heartbeat;
        let is_beaten = |owner: Heartbeat| !owner.claims || owner.config_epoch < config_epoch;
        if self.owner().is_some_and(|owner| owner.shard == shard) {
            self.other = Some(heartbeat);
        } else if claims && !self.is_importing && self.owner().is_none_or(is_beaten) {
            if self.own.claims {
                self.key = Key::Absent;
            }
            self.own.claims = false;
            self.other = Some(heartbeat);
        }
    }

    /// Claims the slot under `config_epoch`.
    fn claim(&mut self, config_epoch: u8) {
        self.own = Heartbeat { config_epoch, claims: true, ..self.own };
        self.other = None;
        self.is_importing = false;
    }
}

/// A step that only occurs in a mixed cluster. The first seat is the shard that acts.
#[derive(Clone, Copy, Debug)]
pub enum Mixed {
    Hear(Seat, Heartbeat),
    /// The network delays a foreign heartbeat on its way to the real code.
    Hold(Seat, Heartbeat),
    /// The primary needs a new config epoch for its claim.
    RaiseEpoch(Seat),
    /// BUMPEPOCH, or a new config epoch for the sake of another slot.
    BumpEpoch(Seat),
    /// An atomic migration, up to the moment at which the target takes over the slot.
    MoveWhole(Seat, Seat),
    /// The slot is opened at both ends, and MIGRATE moves the key.
    MoveKey(Seat, Seat),
    /// SETSLOT NODE on the importing primary.
    Close(Seat),
    /// DELSLOTS on a foreign primary.
    Unassign(Seat),
    /// ADDSLOTS on a foreign primary.
    Add(Seat),
    /// A foreign replica replaces a primary that runs the real code. Its slot table may be
    /// outdated.
    Replace {
        seat: Seat,
        log: Shared<Log>,
        claims: bool,
    },
    /// The real code replaces a foreign primary.
    Succeed {
        seat: Seat,
        map: Option<Announcement>,
    },
    Forget(Seat),
}

/// The heartbeat of the primary of a shard.
pub fn heartbeat(state: &State, seat: Seat) -> Option<Heartbeat> {
    match (state.foreign[seat], state.nodes[seat]) {
        (Some(foreign), _) => Some(foreign.own),
        (None, Some(node)) if node.is_primary => {
            let config_epoch = node.env.config_epoch;
            Some(Heartbeat { shard: node.shard, config_epoch, claims: node.claims })
        }
        _ => None,
    }
}

/// A config epoch that is higher than all epochs so far.
pub fn new_epoch(state: &State) -> u8 {
    let epochs = (0..3).filter_map(|seat| Some(heartbeat(state, seat)?.config_epoch));
    let versions = state.nodes.iter().flatten().filter_map(|node| node.newest());
    let numbers = versions.map(|version| version.force_epoch.max(version.epoch) as u8);
    epochs.chain(numbers).max().unwrap_or(0) + 1
}

pub fn add_steps(steps: &mut Steps, bounds: &Bounds, state: &State) {
    let mut due = Vec::new();
    let mut optional = Vec::new();
    let heartbeats: Vec<Heartbeat> = (0..3).filter_map(|seat| heartbeat(state, seat)).collect();
    let may_hold = bounds.allows(Extra::Late) && state.late.is_none();

    for own in &heartbeats {
        let seat = Seat::from(own.shard);
        for &other in heartbeats.iter().filter(|other| other.shard != own.shard) {
            let to = Seat::from(other.shard);
            let is_heard = match state.foreign[seat] {
                Some(_) => is_mixed_pair(state, seat, to),
                None => knows_as_foreign(state, seat, to),
            };
            if is_heard {
                due.push(Mixed::Hear(seat, other));
            }
            if may_hold && knows_as_foreign(state, seat, to) {
                optional.push(Mixed::Hold(seat, other));
            }
            if state.budget.moves > 0 && own.claims && is_mixed_pair(state, seat, to) {
                if bounds.allows(Extra::Whole) {
                    optional.push(Mixed::MoveWhole(seat, to));
                }
                if bounds.allows(Extra::Keys) {
                    optional.push(Mixed::MoveKey(seat, to));
                }
            }
        }

        if may_hold && state.foreign[seat].is_some() && bounds.allows(Extra::Swap) {
            optional.push(Mixed::Hold(seat, *own));
        }
        due.extend(duty(state, seat));
        if state.budget.bumps > 0 {
            optional.push(Mixed::BumpEpoch(seat));
        }
        if let Some(foreign) = state.foreign[seat]
            && state.budget.commands > 0
        {
            let is_assigned = foreign.owner().is_some();
            optional.push(if is_assigned { Mixed::Unassign(seat) } else { Mixed::Add(seat) });
        }
        if state.budget.faults > 0 && state.nodes[REPLACED].is_none() {
            optional.extend(faults(bounds, state, seat));
        }
    }

    steps.due.extend(due.into_iter().map(Step::Mixed));
    steps.optional.extend(optional.into_iter().map(Step::Mixed));
    if state.foreign == [None; 3] {
        let mixed = state.leaders().filter(|(_, node)| node.env.knows_foreign_node);
        steps.due.extend(mixed.map(|(seat, _)| Step::At(seat, Event::ForgetLastForeign)));
    }
}

fn knows_as_foreign(state: &State, seat: Seat, other: Seat) -> bool {
    state.foreign[other].is_some()
        && state.nodes[seat].is_some_and(|node| node.knows_as_foreign(other as Id))
}

fn is_mixed_pair(state: &State, one: Seat, other: Seat) -> bool {
    let are_foreign = state.foreign[one].is_some() && state.foreign[other].is_some();
    are_foreign || knows_as_foreign(state, one, other) || knows_as_foreign(state, other, one)
}

fn duty(state: &State, seat: Seat) -> Option<Mixed> {
    let Some(node) = state.nodes[seat] else {
        return state.foreign[seat]?.is_importing.then_some(Mixed::Close(seat));
    };
    match node.route {
        ShardRoute::Importing { from, .. } if knows_as_foreign(state, seat, from.into()) => {
            Some(Mixed::Close(seat))
        }
        _ => node.lacks_epoch.then_some(Mixed::RaiseEpoch(seat)),
    }
}

fn faults(bounds: &Bounds, state: &State, seat: Seat) -> Vec<Mixed> {
    let mut faults = Vec::new();
    if state.foreign[seat].is_some() && bounds.allows(Extra::Forget) {
        faults.push(Mixed::Forget(seat));
    }
    if !bounds.allows(Extra::Swap) {
        return faults;
    }
    if state.foreign[seat].is_some() {
        let maps = state.sent.iter().copied().map(Some).chain([None]);
        faults.extend(maps.map(|map| Mixed::Succeed { seat, map }));
    } else if state.leaders().count() > 1 {
        for &log in state.logs[seat].iter() {
            faults.push(Mixed::Replace { seat, log, claims: false });
            if log.record.last_served_version().is_some() {
                faults.push(Mixed::Replace { seat, log, claims: true });
            }
        }
    }
    faults
}

pub fn perform(world: &mut World, state: &mut State, step: Mixed) -> Result<(), Stop> {
    let epoch = new_epoch(state);
    match step {
        Mixed::Hear(seat, heartbeat) => match &mut state.foreign[seat] {
            Some(foreign) => foreign.hear(heartbeat),
            None => _ = world.apply(state, seat, Event::ForeignHeartbeat(heartbeat))?,
        },
        Mixed::Hold(seat, heartbeat) => {
            state.late = Some(Late::Heartbeat { to: seat as Id, heartbeat })
        }
        Mixed::RaiseEpoch(seat) => _ = world.apply(state, seat, Event::SetEpoch(epoch))?,
        Mixed::BumpEpoch(seat) => {
            state.budget.bumps -= 1;
            match &mut state.foreign[seat] {
                Some(foreign) => foreign.own.config_epoch = epoch,
                None => _ = world.apply(state, seat, Event::SetEpoch(epoch))?,
            }
            note_new_epoch(state, seat);
        }
        Mixed::MoveWhole(from, to) => move_whole(world, state, from, to)?,
        Mixed::MoveKey(from, to) => move_key(world, state, from, to)?,
        Mixed::Close(seat) => match &mut state.foreign[seat] {
            Some(foreign) => foreign.claim(epoch),
            None => force(world, state, seat, SlotCommand::SetNode(seat as Id))?,
        },
        Mixed::Unassign(seat) | Mixed::Add(seat) => {
            state.budget.commands -= 1;
            state.history.waive();
            let foreign = state.foreign[seat].as_mut().expect("the primary is foreign");
            foreign.own.claims = matches!(step, Mixed::Add(_));
            foreign.other = None;
        }
        Mixed::Replace { seat, log, claims } => {
            state.budget.faults -= 1;
            state.history.waive();
            let own = Heartbeat { shard: seat as Id, config_epoch: epoch, claims };
            state.nodes[seat] = None;
            state.foreign[seat] = Some(Foreign::new(own, log.key));
            state.links[seat] = Link::Closed;
        }
        Mixed::Succeed { seat, map } => succeed(world, state, seat, map)?,
        Mixed::Forget(seat) => {
            state.budget.faults -= 1;
            state.foreign[seat] = None;
            world.end(state, seat, ShardEnd::Forgotten);
            // The key may be in this shard, or on its way there.
            state.history.is_excused |= !state.history.is_strict || !has_copy(state);
        }
    }
    Ok(())
}

fn force(
    world: &mut World,
    state: &mut State,
    seat: Seat,
    command: SlotCommand<Id>,
) -> Result<(), Stop> {
    state.history.is_excused |= !state.has_key(seat);
    attempt(world, state, seat, Event::Force { command, current_epoch: new_epoch(state) - 1 })
}

/// Records that the shard at `seat` has a new config epoch. As in Redis, this strengthens even an
/// outdated claim, and the shard that has the key may yield to it.
pub fn note_new_epoch(state: &mut State, seat: Seat) {
    let is_outdated = match (state.nodes[seat], state.foreign[seat]) {
        (Some(node), _) => node.log.record.last_served_version().is_some() && !node.has_key(),
        (None, foreign) => foreign.is_some_and(|node| node.own.claims && node.key == Key::Absent),
    };
    state.history.is_excused |= is_outdated && !state.history.is_strict;
}

/// Starts a migration under Redis's rules, and returns the source's key. Those rules do not
/// guarantee that only one node serves the slot, and a target may take it from a later owner.
fn begin_move(state: &mut State, from: Seat, to: Seat) -> Result<Key, Stop> {
    let owner = Some(from as Id);
    let knows_source = match state.foreign[to] {
        Some(foreign) => foreign.owner().map(|shown| shown.shard) == owner && !foreign.is_importing,
        None => state.node(to).known.map(|known| known.owner) == owner,
    };
    if !knows_source {
        return Err(Stop::Impossible);
    }

    state.history.is_excused |= !is_settled(state, from);
    state.budget.moves -= 1;
    state.history.is_strict = false;
    state.history.elections = 2;
    state.history.note_change_of(from as Id);
    Ok(state.foreign[from].map_or_else(|| state.node(from).log.key, |foreign| foreign.key))
}

/// Whether no shard other than the one at `owner` has a copy of the key.
fn is_settled(state: &State, owner: Seat) -> bool {
    (0..3).filter(|&seat| seat != owner).all(|seat| !state.has_key(seat))
}

fn move_whole(world: &mut World, state: &mut State, from: Seat, to: Seat) -> Result<(), Stop> {
    let key = begin_move(state, from, to)?;
    let epoch = new_epoch(state);
    if state.foreign[from].is_none() {
        execute(world, state, from, SlotCommand::Export(to as Id))?;
    }
    let Some(target) = &mut state.foreign[to] else {
        execute(world, state, to, SlotCommand::Import(from as Id))?;
        world.write(state, to, key)?;
        return force(world, state, to, SlotCommand::AcceptFromForeign);
    };
    target.key = key;
    target.claim(epoch);
    Ok(())
}

fn move_key(world: &mut World, state: &mut State, from: Seat, to: Seat) -> Result<(), Stop> {
    let key = begin_move(state, from, to)?;
    if let Some(source) = &mut state.foreign[from] {
        source.key = Key::Absent;
    } else {
        execute(world, state, from, SlotCommand::SetMigrating(to as Id))?;
        world.write(state, from, Key::Absent)?;
    }
    if let Some(target) = &mut state.foreign[to] {
        target.key = key;
        target.is_importing = true;
    } else {
        execute(world, state, to, SlotCommand::SetImporting(from as Id))?;
        world.write(state, to, key)?;
    }
    Ok(())
}

fn succeed(
    world: &mut World,
    state: &mut State,
    seat: Seat,
    map: Option<Announcement>,
) -> Result<(), Stop> {
    let term = new_epoch(state);
    let former = state.foreign[seat].take().expect("the primary is foreign");
    state.budget.faults -= 1;
    state.history.elections = 2;
    // A replica of Redis knows nothing of an open slot.
    state.history.is_excused |= former.is_importing;

    // The replica still has the last record from before the foreign primary took over.
    let last = state.logs[seat].iter().max_by_key(|log| log.record);
    let log = Log { key: former.key, ..last.map_or(Log::EMPTY, |log| (**log).clone()) };
    let log = world.pools.logs.share(log);

    world.start_shard(state, seat as Id);
    world.apply(state, seat, Event::Follow)?;
    if let Some(map) = map {
        world.apply(state, seat, Event::Hear(map))?;
    }
    world.apply(state, seat, Event::ForeignHeartbeat(former.own))?;
    world.apply(state, seat, Event::SetEpoch(term))?;
    world.apply(state, seat, Event::Succeed { log, term: term.into() })?;
    note_new_epoch(state, seat);
    Ok(world.commit(state, seat)?)
}
