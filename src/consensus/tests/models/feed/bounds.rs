//! The bounds within which the models explore. `src/guide/testing.md` explains their syntax.

/// The larger bounds, all of which must pass.
pub const CASES: &[&str] = &[
    "writes=1 moves=2 failovers=2",
    "shards=3 writes=1 moves=2 failovers=1",
    "writes=1 moves=2 losses=1",
    "writes=1 moves=1 losses=2",
    "writes=1 moves=1 losses=1 flushes=1 forces=1",
    "writes=1 reshards=1 failovers=1",
    "writes=1 reshards=1 losses=1",
    "aged=1 writes=1 moves=1 losses=1",
    "sections=6 writes=2 losses=1",
];

/// The size of a model, and how many more times each kind of step may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bounds {
    pub shards: u8,
    /// If not 0, the lists of spans and forks are already full at the start.
    pub aged: u8,
    pub writes: u8,
    /// Failovers that keep all visible units.
    pub failovers: u8,
    /// Failovers and restarts that lose some visible units, or all data.
    pub losses: u8,
    /// Atomic migrations.
    pub moves: u8,
    /// Key-by-key migrations.
    pub reshards: u8,
    pub forces: u8,
    /// Flushes on a shard that has a hidden copy.
    pub flushes: u8,
    /// The sections that followers read. Any number other than 0 selects the standby model.
    pub sections: u8,
    /// Promotions and demotions.
    pub switches: u8,
}

impl Bounds {
    pub fn parse(text: &str) -> Bounds {
        let mut bounds = Bounds { shards: 2, ..Bounds::default() };
        for word in text.split_whitespace() {
            let (name, value) = word.split_once('=').expect("a bound is name=number");
            let bound = match name {
                "shards" => &mut bounds.shards,
                "aged" => &mut bounds.aged,
                "writes" => &mut bounds.writes,
                "failovers" => &mut bounds.failovers,
                "losses" => &mut bounds.losses,
                "moves" => &mut bounds.moves,
                "reshards" => &mut bounds.reshards,
                "forces" => &mut bounds.forces,
                "flushes" => &mut bounds.flushes,
                "sections" => &mut bounds.sections,
                "switches" => &mut bounds.switches,
                _ => panic!("unknown bound {name}"),
            };
            *bound = value.parse().expect("a small number");
        }
        bounds
    }
}

/// Uses up one step of a budget. Returns `None` if none is left.
pub fn spend(budget: &mut u8) -> Option<()> {
    *budget = budget.checked_sub(1)?;
    Some(())
}

/// Returns `None`, which makes a step impossible, unless its precondition holds.
pub fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
