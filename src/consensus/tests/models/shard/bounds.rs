//! The limits of a search.

use redis_rust_consensus::shard::Acks;

use super::electorate::{Electorate, OUTER_VOTER};
use super::opening::Opening;

/// How often each thing may happen in one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    /// Candidacies, whether they win or not.
    pub terms: u8,
    pub writes: u8,
    pub crashes: u8,
    /// New quorums, by the primary or in a candidate's demand.
    pub changes: u8,
    /// Full synchronizations of a replica that could have appended. All others are not counted.
    pub syncs: u8,
    /// Nodes that leave the shard or die.
    pub departures: u8,
    /// Nodes that join the shard again after they have left.
    pub returns: u8,
    /// A lease lasts for one tick. Without ticks there are no leases, and nobody waits for one.
    pub ticks: u8,
}

impl Budget {
    /// Whether this budget allows all that `other` allows.
    pub fn covers(self, other: Budget) -> bool {
        self.terms >= other.terms
            && self.writes >= other.writes
            && self.crashes >= other.crashes
            && self.changes >= other.changes
            && self.syncs >= other.syncs
            && self.departures >= other.departures
            && self.returns >= other.returns
            && self.ticks >= other.ticks
    }
}

/// Which files a restarted member may find with the voucher of its last run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vouchers {
    #[default]
    None,
    /// The files lack only writes that the member has not confirmed.
    True,
    /// The files may lack any writes, as in an old copy of a volume. The search must fail.
    False,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    /// The members at the start. Node 0 is their primary. With 0, the list of members is empty.
    pub members: u8,
    /// Nodes of the shard that are not members at the start.
    pub spares: u8,
    pub acks: u8,
    /// A list may have this many members too few for the N that it wants.
    pub lacking: u8,
    /// With 1, each list has the N of `min-replicas-to-ack majority`.
    pub majority: u8,
    /// So many of the last nodes must not lead. Only the healing depends on that.
    pub backups: u8,
    pub electorate: Electorate,
    /// How many old messages the network holds at the same time: 0, 1 or 2.
    pub late: u8,
    /// With 1, saving, loading and confirming are steps of their own.
    pub slow: u8,
    pub vouchers: Vouchers,
    pub opening: Opening,
    pub budget: Budget,
}

impl Bounds {
    /// `text` has words like `terms=2`. `acks` and `voters` are 1 without a word, all others are 0.
    pub fn parse(text: &str) -> Bounds {
        let mut bounds = Bounds { acks: 1, ..Bounds::default() };
        for word in text.split_whitespace() {
            match word.split_once('=').expect("a bound is NAME=VALUE") {
                ("vouchers", "true") => bounds.vouchers = Vouchers::True,
                ("vouchers", "false") => bounds.vouchers = Vouchers::False,
                ("opening", "replaced") => bounds.opening = Opening::Replaced,
                ("opening", "outsider") => bounds.opening = Opening::Outsider,
                ("opening", "emptied") => bounds.opening = Opening::Emptied,
                ("opening", "moved") => bounds.opening = Opening::Moved,
                ("opening", "grown") => bounds.opening = Opening::Grown,
                ("voters", "cluster") => bounds.electorate = Electorate::Cluster,
                ("voters", "group") => bounds.electorate = Electorate::Group,
                ("voters", "minority") => bounds.electorate = Electorate::Minority,
                ("voters", "survivors") => bounds.electorate = Electorate::Survivors,
                ("voters", count) => {
                    bounds.electorate = Electorate::Primaries(count.parse().expect("not a number"))
                }
                (name, value) => *bounds.field(name) = value.parse().expect("not a number"),
            }
        }
        assert!(
            bounds.nodes() <= 4 && bounds.voters() <= 5 && bounds.late <= 2,
            "too large: {text}"
        );
        bounds
    }

    /// The value of `min-replicas-to-ack` at the start and at the end.
    pub fn wanted(&self) -> Acks {
        if self.majority > 0 { Acks::MAJORITY } else { Acks::fixed(self.acks.into()) }
    }

    pub fn nodes(&self) -> u8 {
        self.members + self.spares
    }

    pub fn voters(&self) -> u8 {
        match self.electorate {
            Electorate::Primaries(voters) => voters,
            Electorate::Group | Electorate::Minority => self.nodes(),
            Electorate::Cluster | Electorate::Survivors => OUTER_VOTER + 1,
        }
    }

    /// Whether the voters are the nodes of the shard.
    pub fn is_group(&self) -> bool {
        matches!(self.electorate, Electorate::Group | Electorate::Minority)
    }

    /// Whether a voter is the node of the shard with the same number.
    pub fn is_in_shard(&self, voter: u8) -> bool {
        !matches!(self.electorate, Electorate::Primaries(_)) && voter != OUTER_VOTER
    }

    pub fn lease_ticks(&self) -> u64 {
        self.budget.ticks.min(1).into()
    }

    fn field(&mut self, name: &str) -> &mut u8 {
        match name {
            "members" => &mut self.members,
            "spares" => &mut self.spares,
            "acks" => &mut self.acks,
            "lacking" => &mut self.lacking,
            "majority" => &mut self.majority,
            "backups" => &mut self.backups,
            "late" => &mut self.late,
            "slow" => &mut self.slow,
            "terms" => &mut self.budget.terms,
            "writes" => &mut self.budget.writes,
            "crashes" => &mut self.budget.crashes,
            "changes" => &mut self.budget.changes,
            "syncs" => &mut self.budget.syncs,
            "departures" => &mut self.budget.departures,
            "returns" => &mut self.budget.returns,
            "ticks" => &mut self.budget.ticks,
            _ => panic!("unknown bound: {name}"),
        }
    }
}
