//! Calls the autopilot, and collects the data for its reports from the other parts of the node.

use base::alloc;
use base::crc64::Digest;
use base::io::clock;
use base::redact;
use base::text::repr;
use cluster::autopilot::{
    Activity, Autopilot, Facts, Figures, Measured, Question, Setup, Status, Symptom, TopKeys,
};
use cluster::{Cluster, Env, NodeFlags, NodeId, SlotKeys};
use scripting::libraries::Libraries;

use super::Core;
use crate::migration::slots::{Job, Operation, Outcome};
use crate::observe::slot_usage::SlotUsage;

/// For this time, a slot does not return to the shard that it has come from.
const ARRIVAL_MS: u64 = 10 * 60 * 1000;

/// The directives that should be equal on all nodes, because they decide what clients see or what a
/// failure loses. Their values travel in reports, so none may be a secret.
const COMPARED_DIRECTIVES: [&str; 14] = [
    "appendfsync",
    "appendonly",
    "cluster-allow-reads-when-down",
    "cluster-databases",
    "cluster-node-timeout",
    "cluster-replace-lost-shards",
    "cluster-replicas-per-shard",
    "cluster-require-full-coverage",
    "databases",
    "maxmemory-policy",
    "min-replicas-to-ack",
    "min-replicas-to-write",
    "notify-keyspace-events",
    "proto-max-bulk-len",
];

impl Core {
    /// Like [`Core::cluster_and_env`], with the autopilot.
    pub fn autopilot_and_env(&mut self) -> Option<(&mut Autopilot, &mut Cluster, Env<'_>)> {
        let (now_ms, copied) = (clock::now_ms(), self.copied());
        let (autopilot, cluster) = (self.autopilot.as_deref_mut()?, self.cluster.as_deref_mut()?);
        let env = Env { now_ms, keys: &self.keyspace, copied };
        Some((autopilot, cluster, env))
    }

    /// Runs an operation of the autopilot, and then lets the autopilot handle the notices that the
    /// operation has caused. Returns `None` on a standalone node.
    pub fn with_autopilot<R>(
        &mut self,
        operation: impl FnOnce(&mut Autopilot, &mut Cluster, Env<'_>) -> R,
    ) -> Option<R> {
        let (autopilot, cluster, env) = self.autopilot_and_env()?;
        let result = operation(autopilot, cluster, env);
        autopilot.take_notices(cluster, env);
        Some(result)
    }

    /// Passes the notices of the cluster to the autopilot.
    #[inline]
    pub fn notify_autopilot(&mut self) {
        if self.cluster.as_ref().is_some_and(|cluster| cluster.out.has_notices()) {
            self.with_autopilot(|_, _, _| ());
        }
    }

    #[inline]
    pub fn has_autopilot_work(&self) -> bool {
        self.autopilot.as_ref().is_some_and(|autopilot| autopilot.has_work())
    }

    /// A standalone node has the status "off".
    pub fn autopilot_status(&self) -> Status {
        match (&self.autopilot, &self.cluster) {
            (Some(autopilot), Some(cluster)) => autopilot.status(cluster, clock::now_ms()),
            _ => Status { activity: Activity::Off, ..Status::default() },
        }
    }

    /// Answers the question of a planner.
    pub fn report_to(&mut self, asker: NodeId, question: Question) {
        let failure = self.migration.slots.recent_failure(clock::now_ms()).map(str::to_owned);
        let facts = Facts {
            is_linked: self.is_replica() && !self.replication.lacks_primary(),
            is_migrating: !self.migration.slots.is_idle() || failure.is_some(),
            failure,
            maxmemory_bytes: self.memory.maxmemory_bytes(&self.config),
            measured: question
                .measured_within_ms
                .and_then(|ms| self.measure(ms, question.is_urgent)),
            setup: self.setup(),
            figures: question.wants_figures.then(|| self.figures()),
        };
        self.with_autopilot(|it, cluster, env| it.report(asker, question, facts, cluster, env));
    }

    fn figures(&mut self) -> Figures {
        let mut top_keys = TopKeys::default();
        if self.cluster.as_ref().is_some_and(|it| it.has_slots()) && !self.is_loading() {
            let stats = &mut self.stats;
            let watch = stats.key_watch.get_or_insert_default();
            top_keys = watch.ask(&mut stats.slot_usage, stats.commands_processed, clock::now_ms());
        }
        Figures {
            http_port: self.config.http_port,
            used_bytes: alloc::used_memory() as u64,
            maxmemory_bytes: self.memory.limits().maxmemory_bytes,
            keys: (0..self.keyspace.databases()).map(|db| self.keyspace.dbsize(db) as u64).sum(),
            commands_per_second: self.stats.rates().commands.mean(),
            offset: (!self.replication.lacks_primary()).then(|| self.copied().offset),
            top_keys,
        }
    }

    /// See [`Autopilot::watch`].
    pub fn watch_troubles(&mut self) {
        let Some(cluster) = self.cluster.as_deref() else { return };
        let has_primary = cluster.nodes().my_primary().is_some_and(|it| !it.is(NodeFlags::FAILING));
        let rewrite_fails = self.config.appendonly && self.aof.rewrites().has_failed;
        let checks = [
            (Symptom::AofFails, self.aof.error().is_some() || rewrite_fails),
            (Symptom::SnapshotFails, self.snapshots.figures().has_failed),
            (Symptom::NodesConfFails, cluster.store.has_failed() || cluster.shared.has_failed()),
            (Symptom::Unlinked, has_primary && self.replication.lacks_primary()),
            (Symptom::FewReplicas, cluster.has_slots() && self.quorum().write_error().is_some()),
            (Symptom::Loading, cluster.has_slots() && self.is_loading()),
        ];
        let own = checks.into_iter().filter_map(|(it, is_present)| is_present.then_some(it));
        if let Some((autopilot, cluster, env)) = self.autopilot_and_env() {
            autopilot.watch(own.collect(), cluster, env.now_ms);
        }
    }

    /// What the planner compares between the nodes.
    fn setup(&mut self) -> Setup {
        let mut setup = Setup::default();
        for name in COMPARED_DIRECTIVES {
            let value = self.config.get(name).expect("the directive exists");
            setup.add(name, value.escape_ascii());
        }
        setup.add("users", format_args!("{:08x}", self.acl.fingerprint() as u32));
        let Some(cluster) = self.cluster.as_deref() else { return setup };
        if cluster.role.has_members() && cluster.me().is_primary() {
            setup.add("shard_replicas_to_ack", cluster.members().acks());
        }
        // Replicas get the libraries through the log, and other primaries with their first slots.
        if cluster.has_slots() && self.has_whole_data() && !self.is_loading() {
            let mut checksum = Digest::new();
            let libraries = self.scripts.libraries().into_iter().flat_map(Libraries::iter);
            libraries.for_each(|(_, library)| checksum.update(&library.text));
            setup.add("functions", format_args!("{:08x}", checksum.checksum() as u32));
        }
        setup
    }

    /// Returns a measurement that has begun within the last `age_ms`, or else goes on with one.
    fn measure(&mut self, age_ms: u64, is_urgent: bool) -> Option<Measured> {
        /// Two questions about the same moment differ by their delay on the way.
        const SLACK_MS: u64 = 200;
        if !self.keyspace.is_cluster() || !self.cluster.as_ref()?.has_slots() || self.is_loading() {
            return None;
        }
        let (now_ms, stats) = (clock::now_ms(), &mut self.stats);
        let is_old = |usage: &mut SlotUsage| {
            now_ms - usage.began_ms > age_ms.saturating_add(age_ms / 8).saturating_add(SLACK_MS)
        };
        stats.slot_usage.take_if(is_old);
        let usage = stats
            .slot_usage
            .get_or_insert_with(|| SlotUsage::begin(stats.commands_processed, now_ms));
        usage.is_urgent |= is_urgent;
        let usage = self.stats.slot_usage.as_ref().filter(|usage| usage.is_complete())?;
        let slots =
            usage.slots(|slot| self.keyspace.keys_in_slot(slot) as u64, self.keyspace_bytes());
        // The new owner counts the keys of a slot that has just moved.
        let own = slots.iter().filter(|it| !self.keyspace.is_hidden(it.slot));
        let key_bytes = own.map(|it| it.bytes).sum();
        let key = |(name, figure): (&[u8], u64)| {
            (String::from_utf8_lossy(&repr(redact::for_log(name))).into(), figure)
        };
        let has_arrived = |job: &&Job| {
            let is_recent = self.now.ms().abs_diff(job.facts.updated_ms) < ARRIVAL_MS;
            job.operation() == Operation::Import
                && job.outcome() == Some(&Outcome::Success)
                && is_recent
        };
        let arrivals = self.migration.slots.jobs().filter(has_arrived);
        Some(Measured {
            slots,
            footprint: self.footprint(key_bytes, usage.expiring_fraction()),
            biggest_key: usage.biggest_key().map(key),
            hottest_key: usage.hottest_keys().next().map(key),
            arrivals: arrivals.map(|job| (job.facts.source, job.facts.slots.clone())).collect(),
        })
    }

    /// Runs the cron of the autopilot, and continues a measurement. Call this after each run
    /// of the cluster's cron.
    pub fn autopilot_cron(&mut self) {
        let has_functions = self.scripts.libraries().is_some_and(|it| it.counts().0 > 0);
        self.with_autopilot(|it, cluster, env| it.cron(has_functions, cluster, env));
        let stats = &mut self.stats;
        if let Some(usage) = stats.slot_usage.as_mut().filter(|usage| !usage.is_complete()) {
            usage.step(&self.keyspace, &self.indexes, stats.commands_processed, clock::now_ms());
            stats.renew_triggers();
        }
        stats.key_watch.take_if(|watch| watch.is_over(clock::now_ms()));
        if let Some(watch) = &mut stats.key_watch {
            watch.step(&self.keyspace, clock::now_ms());
        }
    }
}
