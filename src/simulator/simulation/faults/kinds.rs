//! The kinds of faults and how a run chooses among them. Each run uses only a few kinds, because
//! many kinds at once mask each other (Groce et al., "Swarm Testing"). `service` lists the faults
//! during which the cluster must stay available.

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
    /// The node restarts with an empty directory, and joins under a new ID.
    LostVolume,
    /// Some machines lose power, and boot without their volumes. Later the volumes are back.
    AbsentVolume,
    /// The node restarts with its data files, but without nodes.conf. Later it loses its volume.
    LostNodesConf,
    /// The node is killed, and a few bits flip in one of its files.
    BitFlips,
    /// The node is killed, and then needs seconds to load a snapshot.
    SlowLoad,
    /// The node restarts without `min-replicas-to-ack` in its configuration.
    OtherDirectives,
    Pause,
    /// No background thread makes progress.
    HungDisk,
    /// Each write to the disk takes up to half a node timeout.
    SlowDisk,
    FullDisk,
    /// Every fsync fails.
    FailingDisk,
    /// The wall-clock time jumps by seconds.
    ClockJump,
    /// The wall-clock time jumps by minutes.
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
    /// No other host reaches the client port of the node. Its bus works.
    Firewall,
    SlowLink,
    ResetLink,
    /// A firewall forgets the connections to client ports, and silently drops their packets.
    DropConnections,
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

/// A group of related faults, and the choices for how many of them a run draws.
type Family = (&'static [Fault], &'static [usize]);

const PROCESS: &[Fault] =
    &[Kill, Kill, PowerLoss, PowerLoss, Shutdown, Terminate, OldFiles, SlowLoad, Pause];
const MACHINE: &[Fault] = &[
    HungDisk,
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
const NETWORK: &[Fault] = &[
    Isolation,
    PartialIsolation,
    Partition,
    CutLink,
    CutLink,
    Firewall,
    SlowLink,
    ResetLink,
    DropConnections,
];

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

/// Faults that affect the volumes, DNS names and configuration of a cluster or group.
fn deployment_faults(topology: Topology, has_seeds: bool) -> Family {
    match (topology.has_quorum(), has_seeds) {
        (true, true) => (
            &[
                LostVolume,
                LostVolume,
                AbsentVolume,
                LostNodesConf,
                BitFlips,
                OtherDirectives,
                ReplicaWrite,
                WrongDns,
            ],
            &[0, 1, 1, 2],
        ),
        (true, false) => {
            (&[LostVolume, LostNodesConf, BitFlips, OtherDirectives, ReplicaWrite], &[0, 0, 1])
        }
        (false, true) => {
            (&[LostVolume, LostVolume, AbsentVolume, LostNodesConf, WrongDns], &[0, 1])
        }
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
            Topology::Single => &[(PROCESS, &[1, 2]), (MACHINE, &[0, 1, 2])],
            Topology::Replicas => &[(PROCESS, &[1, 2]), (MACHINE, &[0, 1]), (NETWORK, &[0, 1, 2])],
            _ => &[
                (PROCESS, &[0, 1, 1, 2]),
                (MACHINE, &[0, 0, 1]),
                (NETWORK, &[1, 2]),
                (work(topology, has_seeds), &[0, 1, 1, 2]),
                deployment_faults(topology, has_seeds),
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
            // A failed fsync leaves a hole in the file, which a power loss exposes. The node then
            // refuses to start until an operator intervenes.
            (PowerLoss, FailingDisk) => true,
            // As in Redis, old files reopen a slot that has moved key by key. Until an operator
            // closes it, the node refuses atomic migrations.
            (Migration, Reshard) => topology == Topology::Cluster,
            // These need a slot that stays in the first shard.
            (Scale, Reshard | Migration | LostVolume | LostNodesConf) => true,
            // The first primary of a new shard determines its `min-replicas-to-ack`.
            (Scale | Resize, OtherDirectives) => !topology.is_group(),
            // These replace volumes too, or add enough new nodes for a second cluster.
            (AbsentVolume, OldFiles | LostVolume | LostNodesConf | Resize) => true,
            (AbsentVolume, FailingDisk | BitFlips | OtherDirectives) => true,
            _ => false,
        }
    }

    /// Whether this is an administrative operation, which runs concurrently with the real faults.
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

    /// Whether the fault is only injected at the plan's weak node.
    pub fn targets_weak_node(self) -> bool {
        matches!(self, LostVolume | LostNodesConf | BitFlips | OtherDirectives)
    }

    /// Whether the fault can make a node remove keys that its successor still has.
    pub fn removes_keys(self) -> bool {
        matches!(self, Eviction | ClockJump | ClockLeap)
    }

    /// Whether this persistence mode guarantees that a node keeps its writes through the fault.
    pub fn is_survived_with(self, persistence: Persistence) -> bool {
        match self {
            OldFiles | LostVolume | LostNodesConf | BitFlips => false,
            PowerLoss => persistence == Persistence::SyncedAof,
            Kill | SlowLoad | OtherDirectives => persistence >= Persistence::Aof,
            Shutdown | Terminate => persistence >= Persistence::Snapshots,
            _ => true,
        }
    }
}
