//! The durability guarantee of `min-replicas-to-ack` covers every change to the data, whatever
//! causes it. The first shard consists of nodes 0, 3 and 6, where those exist, and owns the tag
//! `{b}`.

mod expiry;
mod files;
mod libraries;

use base::io::simulated::{self, Crash, HostId};

use super::{MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::{
    Connection, NODES_CONF, PORT, Reply, address, for_each_seed, for_each_variant, ms,
};

impl Scenario {
    /// Sends requests after READONLY, and returns the last reply. `None` for no reply or an error.
    fn read(&self, node: HostId, requests: &[&str]) -> Option<Reply> {
        let requests: Vec<String> =
            ["READONLY"].iter().chain(requests).map(|request| request.to_string()).collect();
        let replies = self.block_on(async move {
            Connection::open(address(node), ms(300)).await?.pipeline(&requests).await
        });
        replies.ok()?.pop().filter(|reply| !reply.is_error())
    }

    /// Makes a replica the primary of its shard.
    fn promote(&self, node: HostId) {
        self.run_until("the failover", MAX_WAIT, || {
            self.call(node, "CLUSTER FAILOVER");
            self.run_for(ms(300));
            self.is_primary(node)
        });
    }

    fn acks_of(&self, node: HostId) -> String {
        self.shard_field(node, "shard_replicas_to_ack")
    }
}

#[test]
fn a_member_refuses_writes_of_its_own() {
    for_each_seed(0..1, |seed| {
        let directives = format!("{QUORUM}\nreplica-read-only no\nreplica-ignore-maxmemory no");
        let scenario = Scenario::formed(seed, 3, 1, &directives);
        scenario.order(
            0,
            r##"FUNCTION LOAD "#!lua name=a\nredis.register_function('a', function() end)""##,
        );
        // The workload leaves keys that are about to expire, which would change the digest.
        scenario.run_for(TIMEOUT);
        let digest = scenario.call(0, "DEBUG DIGEST");

        for request in [
            "FLUSHALL",
            "FLUSHDB",
            "FUNCTION FLUSH",
            "FUNCTION DELETE a",
            r#"EVAL "return redis.call('flushall')" 0"#,
            "DEBUG POPULATE 10",
            "DEBUG RELOAD NOSAVE",
            "DEBUG LOADAOF",
        ] {
            assert!(scenario.call(3, request).is_error(), "{request}");
        }

        scenario.order(3, "CONFIG SET maxmemory-policy allkeys-random maxmemory 1");
        scenario.run_for(TIMEOUT);
        scenario.order(3, "CONFIG SET maxmemory 0");

        scenario.promote(3);
        assert_eq!(scenario.call(3, "DEBUG DIGEST"), digest);
        assert_eq!(scenario.call(3, "FUNCTION LIST").elements().len(), 1);
        scenario.finish();
    });
}

#[test]
fn a_replica_with_local_writes_needs_a_full_sync_to_become_a_member() {
    for_each_variant(&[&[0][..], &[3, 0]], 0..1, |configured_nodes, seed| {
        let scenario = Scenario::formed(seed, 3, 1, "replica-read-only no");
        scenario.order(0, "SET {b}kept 1");
        scenario.converge();

        scenario.order(3, "FLUSHALL");
        // The replica learns about quorum mode either from its own directive or from its primary.
        for &node in configured_nodes {
            scenario.order(node, &format!("CONFIG SET {QUORUM}"));
        }

        scenario.wait_for_write();
        scenario.promote(3);
        assert_eq!(scenario.call(3, "EXISTS {b}kept"), Reply::Integer(1));
    });
}

#[test]
fn no_command_on_a_primary_bypasses_the_log() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, QUORUM);
        let script = "redis.set_repl(redis.REPL_NONE) return redis.call('set', KEYS[1], 1)";
        scenario.order(0, &format!(r#"EVAL "{script}" 1 {{b}}script"#));
        scenario.order(0, "DEBUG POPULATE 2 {b}debug");
        assert!(scenario.call(0, "DEBUG REPLICATE DEL {b}script").is_error());

        scenario.promote(3);
        let found = scenario.call(3, "EXISTS {b}script {b}debug:0 {b}debug:1");
        assert_eq!(found, Reply::Integer(3));
    });
}

/// Without the directive, only the data files show that the shard was in quorum mode.
#[test]
fn a_node_without_nodes_conf_shows_no_key_and_deletes_none() {
    for_each_variant(&MODES, 0..1, |directives, seed| {
        let scenario = Scenario::formed(
            seed,
            3,
            2,
            &format!("cluster-require-full-coverage no\n{directives}"),
        );

        for node in 0..9 {
            scenario.order(node, &format!("CONFIG SET {QUORUM}"));
        }
        scenario.wait_for_members(0, 3);
        scenario.wait_for_write();

        let keys = scenario.keys_in(0, slot_of("b"));
        scenario.stop(0, Crash::Kill);
        simulated::host(0, |host| host.disk.write(NODES_CONF, b""));

        let shows_nothing = || {
            scenario.start_and_load(0);
            scenario.run_for(3 * TIMEOUT);
            for requests in [&["LLEN {b}last"][..], &["ASKING", "LLEN {b}last"], &["KEYS *"]] {
                assert_eq!(scenario.read(0, requests), None, "{requests:?}");
            }
            assert_eq!(scenario.keys_in(0, slot_of("b")), keys);
        };
        shows_nothing();

        // Neither rewriting the files nor meeting other nodes makes the keys authoritative.
        scenario.order(0, "BGREWRITEAOF");
        scenario.meet(0, 1);
        scenario.run_for(2 * TIMEOUT);
        scenario.stop(0, Crash::Kill);
        shows_nothing();

        scenario.order(0, "FLUSHALL");
        let primary = scenario.owner(slot_of("b")).expect("a replica has taken over");
        scenario.order(0, &format!("CLUSTER REPLICATE {}", scenario.id(primary)));
        let has_synced = || {
            scenario.read(0, &["LLEN {b}last"]).is_some_and(|length| length != Reply::Integer(0))
        };
        scenario.run_until("the copy", MAX_WAIT, has_synced);
    });
}

/// Node 6 leaves its shard, deletes its keys and returns. Its log has grown in the meantime, so it
/// has the highest offset in the shard. The primary dies before node 6 has finished a full sync.
#[test]
fn a_replica_that_returns_empty_does_not_count_its_old_log() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Restart {
        Never,
        WithNodesConf,
        WithoutNodesConf,
    }

    let variants = [Restart::Never, Restart::WithNodesConf, Restart::WithoutNodesConf];
    for_each_variant(&variants, 0..1, |restart, seed| {
        let scenario = Scenario::formed(seed, 3, 2, QUORUM);
        scenario.wait_for_members(0, 3);

        if restart == Restart::WithoutNodesConf {
            let forget = format!("CLUSTER FORGET {}", scenario.id(6));
            scenario.stop(6, Crash::Kill);
            scenario.order(0, &forget);
            simulated::host(6, |host| host.disk.write(NODES_CONF, b""));
            scenario.start_and_load(6);
            scenario.meet(6, 0);
        } else {
            scenario.order(6, "CLUSTER REPLICATE NO ONE");
        }

        scenario.wait_for_members(0, 2);
        for _ in 0..200 {
            scenario.order(6, "FLUSHALL");
        }
        if restart == Restart::WithNodesConf {
            scenario.stop(6, Crash::Kill);
            scenario.start_and_load(6);
        }

        scenario.run_for(2 * TIMEOUT);
        scenario.cut_port(6, 0, PORT);
        scenario.order(6, &format!("CLUSTER REPLICATE {}", scenario.id(0)));
        scenario.run_for(2 * TIMEOUT);

        let position = scenario.cluster(6, |cluster| cluster.role().shard().position());
        assert_eq!(position.and_then(|position| position.term), None);

        scenario.stop(0, Crash::Kill);
        scenario.run_for(5 * TIMEOUT);
        scenario.finish();
    });
}

#[test]
fn only_an_operator_lowers_the_replicas_to_ack() {
    for_each_variant(&[1, 2], 0..1, |acks, seed| {
        let scenario = Scenario::formed(seed, 3, 2, "");
        scenario.order(0, &format!("CONFIG SET min-replicas-to-ack {acks}"));
        scenario.wait_for_members(0, 3);

        // A value that was set on a replica has no effect later.
        scenario.order(3, "CONFIG SET min-replicas-to-ack 0");
        scenario.promote(3);
        scenario.restart(0);
        scenario.wait_for_write();

        let primary = scenario.owner(slot_of("b")).expect("the shard has a primary");
        assert_eq!(scenario.acks_of(primary), acks.to_string());

        let others = [0, 3, 6].into_iter().filter(|&node| node != primary);
        for node in others {
            scenario.cut_port(primary, node, PORT);
        }
        assert_eq!(scenario.try_call(primary, "SET {b}alone 1"), None);

        scenario.repair_network();
        scenario.converge();

        // The replicas may have replaced the stalled primary.
        let primary = scenario.owner(slot_of("b")).expect("the shard has a primary");
        scenario.order(primary, "CONFIG SET min-replicas-to-ack 0");
        let has_none = || !scenario.cluster(primary, |cluster| cluster.role().has_members());
        scenario.run_until("the end of quorum mode", MAX_WAIT, has_none);
        scenario.finish();
    });
}

#[test]
fn a_primary_without_replicas_remembers_the_replicas_to_ack() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 3, 1, "");
        scenario.order(0, &format!("CONFIG SET {QUORUM}"));
        scenario.wait_for_members(0, 2);

        let forget = format!("CLUSTER FORGET {}", scenario.id(3));
        scenario.stop(3, Crash::Kill);
        scenario.order(0, &forget);
        scenario.wait_for_members(0, 1);

        scenario.restart(0);
        scenario.run_until("a read", MAX_WAIT, || scenario.try_call(0, "GET {b}x").is_some());
        scenario.run_for(2 * TIMEOUT);
        assert_eq!(scenario.acks_of(0), "1");
        assert_eq!(scenario.try_call(0, "SET {b}alone 1"), None);
    });
}
