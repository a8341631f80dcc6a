//! The kinds of faults, and which of them a run has. A run has only a few kinds, because many kinds
//! at once hide each other (Groce et al., "Swarm Testing"). `service` lists the kinds during which
//! the nodes must serve.

use base::rng::Rng;

use self::Fault::*;
use crate::simulation::plan::{Persistence, Topology, pick};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Kill,
    PowerLoss,
    Shutdown,
    /// SIGTERM.
    Terminate,
    /// The node restarts with the data files of an earlier time, or with none.
    OldFiles,
    /// The node restarts with an empty folder, and joins under a new ID.
    LostVolume,
    /// The node restarts with its data files, but without nodes.conf. Later it loses its volume.
    LostNodesConf,
    /// The node is killed, and then needs seconds to load a snapshot.
    SlowLoad,
    /// The node restarts without `min-replicas-to-ack` in its configuration.
    OtherDirectives,
    Pause,
    SlowDisk,
    FullDisk,
    /// The syncs of files fail.
    FailingDisk,
    /// The time of day jumps by seconds.
    ClockJump,
    /// The time of day jumps by minutes.
    ClockLeap,
    /// The node has a `maxmemory` that its keys just exceed.
    Eviction,
    /// A script runs until an operator ends it.
    EndlessScript,
    /// FLUSHALL on a replica with `replica-read-only no`.
    ReplicaWrite,
    /// The node reaches no other node. Clients still reach it.
    Isolation,
    /// The same, perhaps only in one direction, and only for the bus or for replication.
    PartialIsolation,
    /// Two groups of nodes do not reach each other. One is random, or a whole shard.
    Partition,
    /// One link, perhaps only in one direction, and only for the bus or for replication.
    CutLink,
    SlowLink,
    ResetLink,
    /// The name of the node leads to another node, perhaps of the neighbor.
    WrongDns,
    /// BGSAVE or BGREWRITEAOF.
    Save,
    ManualFailover,
    Reshard,
    /// The operator begins to move a slot key by key, and leaves the rest to the autopilot.
    HalfReshard,
    /// An atomic slot migration.
    Migration,
    /// The first shard gives all its slots away in one migration, or gets them back.
    Scale,
    /// The last node, which begins without slots, becomes a replica.
    NewReplica,
    /// The last node becomes a replica in one of the first two shards, again and again.
    MoveReplica,
    /// A node has another `min-replicas-to-ack` for some time.
    MoreAcks,
    /// Further nodes start with the same seeds, or as many nodes get CLUSTER LEAVE.
    Resize,
    /// FUNCTION LOAD on each primary.
    Library,
}

/// Some kinds, and how many of them a run may have.
type Family = (&'static [Fault], &'static [usize]);

const ENDS: &[Fault] =
    &[Kill, Kill, PowerLoss, PowerLoss, Shutdown, Terminate, OldFiles, SlowLoad, Pause];
const MACHINE: &[Fault] = &[
    SlowDisk,
    FullDisk,
    FailingDisk,
    ClockJump,
    ClockLeap,
    Eviction,
    Eviction,
    EndlessScript,
    Save,
];
const NETWORK: &[Fault] =
    &[Isolation, PartialIsolation, Partition, CutLink, CutLink, SlowLink, ResetLink];

/// The work of an operator in a cluster or group.
fn work(topology: Topology, has_seeds: bool) -> &'static [Fault] {
    match topology {
        Topology::Quorum if has_seeds => &[ManualFailover, Resize, Resize, Library, MoreAcks],
        Topology::Quorum => {
            &[ManualFailover, Reshard, Reshard, Migration, NewReplica, MoveReplica, MoreAcks]
        }
        Topology::QuorumGroup => &[ManualFailover, ManualFailover, Resize, MoreAcks],
        _ if has_seeds => &[ManualFailover, Resize],
        _ => &[ManualFailover, Reshard, Migration, NewReplica],
    }
}

/// What goes wrong with the volumes, names and directives of a cluster or group.
fn mishaps(topology: Topology, has_seeds: bool) -> Family {
    match (topology.has_quorum(), has_seeds) {
        (true, true) => (
            &[LostVolume, LostVolume, LostNodesConf, OtherDirectives, ReplicaWrite, WrongDns],
            &[0, 1, 1, 2],
        ),
        (true, false) => (&[LostVolume, LostNodesConf, OtherDirectives, ReplicaWrite], &[0, 0, 1]),
        (false, true) => (&[LostVolume, LostVolume, LostNodesConf, WrongDns], &[0, 1]),
        (false, false) => (&[], &[0]),
    }
}

impl Fault {
    /// Chooses the kinds for a run: `wanted`, and up to two of each family that the topology has.
    pub fn choose(
        topology: Topology,
        has_seeds: bool,
        wanted: &[Fault],
        rng: &mut Rng,
    ) -> Vec<Fault> {
        let families: &[Family] = match topology {
            Topology::Single => &[(ENDS, &[1, 2]), (MACHINE, &[0, 1, 2])],
            Topology::Replicas => &[(ENDS, &[1, 2]), (MACHINE, &[0, 1]), (NETWORK, &[0, 1, 2])],
            _ => &[
                (ENDS, &[0, 1, 1, 2]),
                (MACHINE, &[0, 0, 1]),
                (NETWORK, &[1, 2]),
                (work(topology, has_seeds), &[0, 1, 1, 2]),
                mishaps(topology, has_seeds),
            ],
        };
        let mut faults = wanted.to_vec();
        for (family, counts) in families {
            faults.extend((0..pick(rng, counts)).map(|_| pick(rng, family)));
        }
        let all = faults.clone();
        faults.retain(|fault| !all.iter().any(|other| other.excludes(*fault, topology)));
        faults
    }

    fn excludes(self, other: Fault, topology: Topology) -> bool {
        match (self, other) {
            // A failed sync leaves a hole in a file, which a power loss uncovers. The node then
            // refuses to start, and an operator must decide.
            (PowerLoss, FailingDisk) => true,
            // As in Redis, old files reopen a slot that has moved key by key. Until an operator
            // closes it, the node refuses atomic migrations.
            (Migration, Reshard) => topology == Topology::Cluster,
            // These need a slot that stays in the first shard.
            (Scale, Reshard | Migration | LostVolume | LostNodesConf) => true,
            // The first primary of a new shard decides about its N.
            (Scale | Resize, OtherDirectives) => !topology.is_group(),
            _ => false,
        }
    }

    /// Whether an operator does this, at the same time as the other faults.
    pub fn is_work(self) -> bool {
        self.needs_fixed_shards()
            || matches!(self, ManualFailover | HalfReshard | MoreAcks | Resize | Library)
    }

    /// Whether the autopilot would undo this work.
    pub fn needs_fixed_shards(self) -> bool {
        self.needs_spare() || matches!(self, Reshard | Migration | Scale)
    }

    /// Whether the fault needs a last node that begins without a shard.
    pub fn needs_spare(self) -> bool {
        matches!(self, NewReplica | MoveReplica)
    }

    /// Whether the fault strikes only the weak node of the plan.
    pub fn strikes_weak_node(self) -> bool {
        matches!(self, LostVolume | LostNodesConf | OtherDirectives)
    }

    /// Whether the fault can make a node remove keys that its successor still has.
    pub fn removes_keys(self) -> bool {
        matches!(self, Eviction | ClockJump | ClockLeap)
    }

    /// Whether a node with these files promises to keep its writes through the fault.
    pub fn is_survived_with(self, persistence: Persistence) -> bool {
        match self {
            OldFiles | LostVolume | LostNodesConf => false,
            PowerLoss => persistence == Persistence::SyncedLog,
            Kill | SlowLoad | OtherDirectives => persistence >= Persistence::Log,
            Shutdown | Terminate => persistence >= Persistence::Snapshots,
            _ => true,
        }
    }
}
