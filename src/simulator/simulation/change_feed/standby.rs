//! A standby deployment. It is demoted, follows the source through crashes, failovers and slot
//! migrations of its own, and is promoted at the end.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated::{self, Crash, HostId};
use base::rng::Rng;
use base::slots::Slot;
use change_feed::wire::{FeedCursor, SlotCursor, SlotRole};
use consensus::slot_map::{RangeMap, Slots};
use storage::keyspace::Sharding;

use super::contents::Contents;
use super::writes::SCRATCH_DB;
use super::{Source, follower};
use crate::simulation::faults::up_to;
use crate::simulation::healing::{self, eventually};
use crate::simulation::history::{Anomaly, Finding};
use crate::simulation::operator::order;
use crate::simulation::plan::pick;
use crate::simulation::workload::{Client, History};
use crate::simulation::{Nodes, STANDALONE_PORT, ms, sleep, spawn, tasks};

/// The source and its neighbor have the namespaces 0 and 1.
const NAMESPACE: usize = 2;
const FOLLOWERS: usize = 2;
/// Roughly how long the atomic migration of one slot takes.
const MIGRATION_TIME: Duration = ms(40);

#[derive(Clone, Copy, Debug)]
pub struct StandbyShape {
    /// With one shard, the standby is a single node without a cluster.
    shards: usize,
    replicas: usize,
    /// `min-replicas-to-ack`
    acks: usize,
}

impl StandbyShape {
    pub const ALL: [StandbyShape; 4] = [
        StandbyShape { shards: 1, replicas: 0, acks: 0 },
        StandbyShape { shards: 2, replicas: 0, acks: 0 },
        StandbyShape { shards: 2, replicas: 2, acks: 1 },
        StandbyShape { shards: 4, replicas: 1, acks: 0 },
    ];

    pub fn is_sharded(self) -> bool {
        self.shards > 1
    }
}

pub struct Standby {
    source: Rc<Source>,
    nodes: Nodes,
    shape: StandbyShape,
    /// Whether the standby's own faults have ended.
    is_calm: Cell<bool>,
}

fn wrong(evidence: String) -> Finding {
    Finding { anomaly: Anomaly::WrongStandby, evidence }
}

impl Standby {
    pub fn start(source: &Rc<Source>, shape: StandbyShape, mut rng: Rng) -> Rc<Standby> {
        let nodes = Nodes { namespace: NAMESPACE, ..Nodes::default() };
        let retention = pick(&mut rng, &["0", "1mb"]);
        for _ in 0..shape.shards * (1 + shape.replicas) {
            let node = nodes.add(&format!(
                "appendonly yes\nappendfsync always\naof-use-rdb-preamble {}\n\
                 repl-backlog-size 16kb\nsnapshot-limits-divisor {}\nchange-feed-size {retention}",
                pick(&mut rng, &["yes", "no"]),
                pick(&mut rng, &[1, 16_384]),
            ));
            if shape.is_sharded() {
                let directives = format!(
                    "cluster-node-timeout {}\nmin-replicas-to-ack {}\ncluster-databases {}\n\
                     cluster-replica-validity-factor 0\nstandalone-port {STANDALONE_PORT}",
                    source.plan.timeout.as_millis(),
                    shape.acks,
                    usize::from(!source.plan.is_unsharded),
                );
                nodes.configure(node, &directives);
            } else {
                nodes.start(node);
            }
        }
        if shape.is_sharded() {
            nodes.start_cluster(shape.shards, |index| Some(index % shape.shards));
        }

        let source = Rc::clone(source);
        let standby = Rc::new(Standby { source, nodes, shape, is_calm: Cell::new(false) });
        spawn(Rc::clone(&standby).run(rng));
        standby
    }

    async fn run(self: Rc<Self>, mut rng: Rng) {
        if let Err(finding) = self.demote(&mut rng).await {
            self.source.checker.report(finding);
        }
        for _ in 0..FOLLOWERS {
            let rng = Rng::seeded(rng.next_u64());
            spawn(follower::run(Rc::clone(&self.source), self.nodes.clone(), rng));
        }

        spawn(Rc::clone(&self).keep_migrating(Rng::seeded(rng.next_u64())));
        while simulated::now() < self.source.end {
            sleep(up_to(self.source.plan.timeout, &mut rng)).await;
            self.disturb(pick(&mut rng, &self.nodes.deployed()), &mut rng).await;
        }
        self.is_calm.set(true);
    }

    async fn demote(&self, rng: &mut Rng) -> Result<(), Finding> {
        self.change_roles("PING", |role| *role == SlotRole::Ordinary).await?;
        self.check_refuses_followers(rng).await?;
        self.change_roles("CHANGES DEMOTE", |role| matches!(role, SlotRole::Standby(_))).await?;

        // Without a quorum, a failover could otherwise lose the demotion.
        healing::compare_replicas(&self.nodes).await
    }

    /// Sends a request to the primaries until all slots have the wanted role.
    async fn change_roles(
        &self,
        request: &str,
        is_wanted: fn(&SlotRole) -> bool,
    ) -> Result<(), Finding> {
        eventually(async || {
            let mut roles = RangeMap::default();
            for (node, report) in follower::reports(&self.nodes).await {
                order(node, request).await.map_err(|error| wrong(format!("{request}: {error}")))?;
                roles.set_all(&report.slots);
            }
            if roles.select(is_wanted) != Slots::all() {
                return Err(wrong(format!("the roles stay {roles:?} after {request}")));
            }
            Ok(())
        })
        .await
    }

    /// A follower must not change slots that have not been demoted.
    async fn check_refuses_followers(&self, rng: &mut Rng) -> Result<(), Finding> {
        let sections = self.source.read(&FeedCursor::start(&Slots::all()), rng).await;
        for primary in follower::reports(&self.nodes).await {
            let slots = primary.1.slots.select(|_| true);
            for section in &sections {
                let reply = follower::apply(&primary, &slots, section).await;
                if reply.is_ok_and(|reply| reply.to_string() == "OK") {
                    return Err(wrong(format!("{primary:?} applies a section")));
                }
            }
        }
        Ok(())
    }

    async fn disturb(&self, node: HostId, rng: &mut Rng) {
        match rng.below(5) {
            0 => self.restart(node, rng).await,
            1 => {
                // Either end of the migration may crash in the middle of it.
                self.begin_migration(rng).await;
                sleep(up_to(MIGRATION_TIME, rng)).await;
                self.restart(self.any_primary(rng).unwrap_or(node), rng).await;
            }
            2 => _ = order(node, "CLUSTER FAILOVER").await,
            3 => _ = order(node, "BGREWRITEAOF").await,
            _ => {
                if self.client(rng).write(pick(rng, self.source.plan.tags())).await {
                    self.source.report(Anomaly::WrongStandby, "a client can write".into());
                }
            }
        }
    }

    async fn keep_migrating(self: Rc<Self>, mut rng: Rng) {
        while self.shape.is_sharded() && simulated::now() < self.source.end {
            self.begin_migration(&mut rng).await;
            sleep(up_to(self.source.plan.timeout, &mut rng)).await;
        }
    }

    /// Asks a random primary to import a slot that has keys.
    async fn begin_migration(&self, rng: &mut Rng) {
        let sharding = Sharding::new(usize::from(!self.source.plan.is_unsharded));
        let tag = pick(rng, self.source.plan.tags());
        let Slot(slot) = sharding.slot_of(pick(rng, &[0, 0, SCRATCH_DB]), tag.as_bytes());
        if let Some(target) = self.any_primary(rng) {
            _ = order(target, &format!("CLUSTER MIGRATION IMPORT {slot} {slot}")).await;
        }
    }

    fn any_primary(&self, rng: &mut Rng) -> Option<HostId> {
        let primaries = follower::primaries(&self.nodes);
        if primaries.is_empty() { None } else { Some(pick(rng, &primaries)) }
    }

    async fn restart(&self, node: HostId, rng: &mut Rng) {
        let how = pick(rng, &[Crash::Kill, Crash::PowerLoss]);
        simulated::trace(format_args!("!! {how:?} of node {node}"));
        simulated::crash(node, how);
        tasks::until(|| self.nodes.has_ended(node)).await;

        sleep(up_to(self.source.plan.timeout * pick(rng, &[1, 1, 4]), rng)).await;
        self.nodes.start(node);
    }

    fn client(&self, rng: &mut Rng) -> Client {
        let rng = Rng::seeded(rng.next_u64());
        let client = Client::new(0, rng, self.nodes.deployed(), History::default());
        if self.shape.is_sharded() { client.plain() } else { client }
    }

    /// Waits until the standby equals the healed source, and promotes it while the followers are
    /// still running. `writer` is a client of the source.
    pub async fn verify(&self, writer: &mut Client) -> Result<(), Finding> {
        tasks::until(|| self.is_calm.get()).await;
        let source = &self.source.nodes;
        eventually(async || {
            let found = Contents::of_primaries(&self.nodes);
            Contents::of_primaries(source).compare(&found).map_err(wrong)
        })
        .await?;
        healing::heal_replicas(&self.nodes).await?;
        if !Contents::of_primaries(source).open_slots.is_empty() {
            return Ok(());
        }

        self.change_roles("PING", |role| {
            matches!(role, SlotRole::Standby(slot) if matches!(slot.cursor, SlotCursor::At(_)))
        })
        .await?;
        self.change_roles(
            "CHANGES PROMOTE",
            |role| matches!(role, SlotRole::Promoted(slot) if slot.source.is_some()),
        )
        .await?;

        let mut rng = Rng::seeded(0);
        let mut client = self.client(&mut rng);
        let tag = writer.tags()[0];
        writer.request(tag, format!("SET {{{tag}}}late 1")).await;
        self.check_refuses_followers(&mut rng).await?;
        healing::converge(&self.nodes, &mut client).await?;

        let late = client.request(tag, format!("GET {{{tag}}}late")).await;
        if late.is_some_and(|value| value.to_string() == "1") {
            return Err(wrong("a write of the source arrives after the promotion".into()));
        }
        Ok(())
    }
}
