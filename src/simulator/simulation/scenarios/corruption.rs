//! Files that are corrupt, or that an operator has edited. Corrupt data never spreads, and an edit
//! wins only if the operator declares it.

use std::path::PathBuf;

use base::io::simulated::{self, Crash, HostId};
use cluster::QuarantineCause;
use server::http::health::readiness;

use super::{ASYNC, MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::faults::flip_bits;
use crate::simulation::{
    Connection, PORT, STANDALONE_PORT, address, for_each_seed, for_each_variant, ms,
    standalone_address,
};

/// With this number and four variants, `SEEDS=0..25` checks 1,000 corruptions.
const CORRUPTIONS_PER_SEED: usize = 10;
const SYNCED_AOF: &str = "appendfsync always";
const PLAIN_AOF: &str = "appendfsync everysec\naof-use-rdb-preamble no";
const SNAPSHOTS: &str = "appendonly no\nsave 900 1";
const VALUE: &str = "balance=1000";
const UNACKNOWLEDGED: &[u8] = b"*3\r\n$3\r\nSET\r\n$10\r\n{b}account\r\n$5\r\nwrong\r\n";

impl Scenario {
    /// Sends a request to the primary of the tag `{b}`, and waits until it succeeds.
    fn insist(&self, request: &str) -> String {
        let mut reply = None;
        self.run_until(request, MAX_WAIT, || {
            reply = self.owner(slot_of("b")).and_then(|primary| self.try_call(primary, request));
            reply.is_some()
        });
        reply.expect("a reply").to_string()
    }

    fn shut_down(&self, node: HostId) {
        self.try_call(node, "SHUTDOWN NOW");
        self.run_until("the end of the process", MAX_WAIT, || self.has_ended(node));
    }

    fn has_said(&self, node: HostId, words: &str) -> bool {
        self.server_log(node).iter().any(|line| line.contains(words))
    }

    /// Restarts a node with `force-local-data`, and returns that line of its configuration.
    fn restart_with_force(&self, node: HostId) -> String {
        let option = format!("force-local-data {}", self.id(node));
        self.shut_down(node);
        self.configure(node, &option);
        self.start(node);
        option
    }

    /// Edits the last incremental AOF file of a stopped node in place, at the last occurrence of
    /// `words`.
    fn edit_aof(&self, node: HostId, words: &str, edit: impl FnOnce(&mut Vec<u8>, usize)) {
        let is_incr = |path: &PathBuf| {
            path.starts_with("/data/appendonlydir") && path.to_string_lossy().ends_with("incr.aof")
        };
        simulated::host(node, |host| {
            let path = host.disk.files().into_iter().rfind(is_incr).expect("an AOF");
            host.disk.edit(path, |bytes| {
                let at = bytes.windows(words.len()).rposition(|window| window == words.as_bytes());
                edit(bytes, at.expect("the words are in the AOF"));
            });
        });
    }
}

#[test]
fn flipped_bits_in_the_files_of_a_member_lose_and_alter_nothing() {
    let variants = [(1, 2, SYNCED_AOF), (1, 2, PLAIN_AOF), (1, 2, SNAPSHOTS), (3, 1, PLAIN_AOF)];
    for_each_variant(&variants, 0..1, |(shards, replicas, persistence), seed| {
        let directives = format!("{QUORUM}\nstandalone-port {STANDALONE_PORT}\n{persistence}");
        let scenario = Scenario::formed(seed, shards, replicas, &directives);
        scenario.wait_for_members(0, 1 + replicas);

        let shared = scenario.block_on(async {
            let mut proxy = Connection::open(standalone_address(0), MAX_WAIT).await?;
            proxy.call("ACL SETUSER app on nopass ~app:* +get").await
        });
        assert_eq!(shared.expect("a reply").to_string(), "OK");
        let users = scenario.call(0, "ACL LIST");

        for round in 0..CORRUPTIONS_PER_SEED {
            let node = shards * scenario.below(1 + replicas);
            let id = scenario.id(node);
            scenario.insist(&format!("SET {{b}}account{round} {VALUE}"));
            scenario.begin_client(ms(200));
            if scenario.one_in(3) {
                scenario.try_call(node, "BGREWRITEAOF");
            }
            scenario.run_up_to(ms(200));

            if scenario.one_in(2) {
                scenario.stop(node, Crash::Kill);
            } else {
                scenario.shut_down(node);
            }
            flip_bits(node, &mut scenario.new_rng()).expect("a file");
            scenario.start(node);

            scenario.run_until("the member is complete", MAX_WAIT, || {
                assert!(scenario.is_running(node), "{:?}", scenario.server_log(node).pop());
                scenario.cluster(node, |cluster| cluster.role().shard().is_complete())
            });
            scenario.wait_for_tasks();
            scenario.converge();

            assert_eq!((scenario.id(node), scenario.call(node, "ACL LIST")), (id, users.clone()));
            for account in 0..=round {
                assert_eq!(scenario.insist(&format!("GET {{b}}account{account}")), VALUE);
            }
        }
        scenario.assert_no_loss_reported();
        scenario.finish();
    });
}

/// The primary restarts at once, and has the longest log.
#[test]
fn a_corrupt_primary_does_not_overwrite_its_replicas() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum FlippedBits {
        Value,
        ValueAndChecksum,
        ValueAndLength,
    }

    let variants = [
        (1, 2, QUORUM, FlippedBits::Value),
        (1, 2, QUORUM, FlippedBits::ValueAndChecksum),
        (1, 2, QUORUM, FlippedBits::ValueAndLength),
        (3, 1, QUORUM, FlippedBits::Value),
        (3, 1, ASYNC, FlippedBits::ValueAndChecksum),
        (3, 1, ASYNC, FlippedBits::ValueAndLength),
    ];
    for_each_variant(&variants, 0..1, |(shards, replicas, mode, flipped), seed| {
        let scenario = Scenario::formed(seed, shards, replicas, mode);
        scenario.insist(&format!("SET {{b}}account {VALUE}"));
        // Within a second, the AOF also records the offset of the bytes that only replicas get.
        scenario.run_for(ms(1500));

        scenario.stop(0, Crash::Kill);
        scenario.edit_aof(0, VALUE, |bytes, at| bytes[at] ^= 1);
        match flipped {
            FlippedBits::Value => {}
            // No readable checksum covers the altered value.
            FlippedBits::ValueAndChecksum => {
                scenario.edit_aof(0, "#SUM:", |bytes, at| bytes[at + 1] ^= 1)
            }
            // The value seems to reach beyond the end of the file.
            FlippedBits::ValueAndLength => {
                scenario.edit_aof(0, "$12\r\n", |bytes, at| bytes[at + 1] ^= 8)
            }
        }
        scenario.start(0);

        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        scenario.finish();
        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        let kept = simulated::host(0, |host| host.disk.read_below("/data/set-aside").concat());
        assert!(kept.windows(VALUE.len()).any(|window| window == b"calance=1000"));

        // The repair has lost nothing, and leaves a healthy node.
        scenario.assert_no_loss_reported();
        scenario.run_until("the issue", MAX_WAIT, || scenario.warns(1, "replaced a corrupt file"));
        assert!(scenario.cluster(0, |cluster| cluster.me().is_healthy()));
    });
}

/// The firewall delays the repair until the primary has failed.
#[test]
fn a_corrupt_member_is_unready_and_quarantined_and_does_not_take_over() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        let is_ready = |node| scenario.inside(node, |it| readiness(&it.core).status() == 200);
        let id = scenario.id(1);
        scenario.wait_for_members(0, 3);
        scenario.insist(&format!("SET {{b}}account {VALUE}"));
        scenario.run_for(ms(1500));

        scenario.stop(1, Crash::Kill);
        scenario.edit_aof(1, VALUE, |bytes, at| bytes[at] ^= 1);
        scenario.cut_port(0, 1, PORT);
        scenario.start(1);
        scenario.run_until("the issue", MAX_WAIT, || scenario.warns(2, "has corrupt data files"));
        assert!(!is_ready(1));
        let quarantine = scenario.inside(2, |server| {
            let node = server.core.cluster.as_ref()?.nodes().with_id(&id)?;
            node.quarantine.cause(server.core.now().ms(), TIMEOUT.as_millis() as u64)
        });
        assert_eq!(quarantine, Some(QuarantineCause::Failed));

        scenario.stop(0, Crash::Kill);
        scenario.run_for(4 * TIMEOUT);
        assert!(!scenario.is_primary(1));

        scenario.finish();
        scenario.run_until("readiness", MAX_WAIT, || is_ready(1));
        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        scenario.assert_no_loss_reported();
    });
}

/// A crash has torn the last write, so nothing shows that a bit has flipped in it.
#[test]
fn a_member_does_not_spread_the_bytes_after_its_last_checksum() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.insist(&format!("SET {{b}}account {VALUE}"));

        scenario.stop(0, Crash::Kill);
        scenario.edit_aof(0, "#SUM:", |bytes, _| bytes.extend_from_slice(UNACKNOWLEDGED));
        scenario.start(0);

        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        scenario.finish();
    });
}

/// Each variant lists the tail of each member's AOF, and a member that stays down.
#[test]
fn a_power_loss_that_tears_the_last_write_of_all_members_needs_no_operator() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Tail {
        PartialCommand,
        PartialChecksum,
        Zeros,
        LastBlock,
    }
    use Tail::*;

    let variants = [
        ([PartialCommand, PartialChecksum, Zeros], Some(0)),
        ([PartialChecksum, Zeros, LastBlock], Some(1)),
        ([Zeros, LastBlock, PartialCommand], Some(2)),
        ([LastBlock, PartialCommand, PartialChecksum], None),
    ];
    for_each_variant(&variants, 0..1, |(tails, stays_down), seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.wait_for_members(0, 3);
        scenario.run_client(ms(1200));
        scenario.insist(&format!("SET {{b}}account {VALUE}"));
        scenario.run_for(ms(50));

        for (node, tail) in tails.into_iter().enumerate() {
            scenario.stop(node, Crash::PowerLoss);
            scenario.edit_aof(node, "#SUM:", |bytes, _| match tail {
                PartialCommand => bytes.extend_from_slice(&UNACKNOWLEDGED[..20]),
                PartialChecksum => bytes.extend_from_slice(&[UNACKNOWLEDGED, b"#SUM:01"].concat()),
                Zeros => bytes.extend_from_slice(&[0; 700]),
                // Only the last block of the write has reached the disk.
                LastBlock => {
                    bytes.resize(bytes.len().next_multiple_of(512) + 512, 0);
                    bytes.extend_from_slice(b"wrong\r\n#SUM:01234567\r\n");
                }
            });
        }
        for node in (0..3).filter(|&node| Some(node) != stays_down) {
            scenario.start(node);
        }

        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        scenario.finish();
        scenario.assert_no_loss_reported();
    });
}

/// Only nodes 0 and 1 have the write. If node 1 took it for a torn one, it would elect node 2.
#[test]
fn a_flipped_bit_that_looks_like_a_torn_write_loses_nothing() {
    for_each_variant(&[&UNACKNOWLEDGED[..20], &[0; 20]], 0..1, |tail, seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.wait_for_members(0, 3);
        scenario.run_client(ms(1200));
        scenario.stop(2, Crash::PowerLoss);
        scenario.insist(&format!("SET {{b}}account {VALUE}"));

        for node in 0..2 {
            scenario.stop(node, Crash::PowerLoss);
        }
        scenario.edit_aof(1, "$12\r\nbalance", |bytes, at| {
            bytes[at + 1] ^= 8;
            bytes.extend_from_slice(tail);
        });
        for node in 1..3 {
            scenario.start(node);
        }
        scenario.run_for(6 * TIMEOUT);
        assert!(!scenario.is_primary(1) && !scenario.is_primary(2));

        scenario.start(0);
        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        scenario.finish();
        scenario.assert_no_loss_reported();
    });
}

#[test]
fn a_backup_that_is_restored_without_the_option_is_set_aside() {
    let [primary, replica] = [0, 1];
    for_each_variant(&[primary, replica], 0..1, |node, seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.wait_for_members(0, 3);
        scenario.insist(&format!("SET {{b}}account {VALUE}"));
        scenario.run_for(ms(1200));
        let backup = simulated::host(node, |host| host.disk.clone());
        scenario.insist("SET {b}account newer");
        scenario.run_for(ms(1500));

        scenario.stop(node, Crash::Kill);
        scenario.restore_data_files(node, backup);
        scenario.start(node);
        scenario.converge();

        assert_eq!(scenario.insist("GET {b}account"), "newer");
        assert!(scenario.has_said(node, "win only with force-local-data"));
        assert!(scenario.has_set_aside(node, VALUE) && !scenario.has_set_aside(node, "newer"));
        scenario.assert_no_loss_reported();
    });
}

#[test]
fn a_shard_whose_files_are_all_corrupt_waits_and_keeps_them() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::formed(seed, 1, 2, QUORUM);
        scenario.insist(&format!("SET {{b}}account {VALUE}"));
        scenario.run_for(ms(50));

        for node in 0..3 {
            scenario.stop(node, Crash::Kill);
            scenario.edit_aof(node, VALUE, |bytes, at| bytes[at] = b'B');
        }
        for node in 0..3 {
            scenario.start(node);
        }
        scenario.run_for(4 * TIMEOUT);
        assert!((0..3).all(|node| scenario.try_call(node, "GET {b}account").is_none()));

        scenario.restart_with_force(1);
        assert_eq!(scenario.insist("GET {b}account"), "Balance=1000");
        scenario.converge();
    });
}

#[test]
fn a_truncated_aof_is_kept_and_wins_once_if_the_operator_declares_it() {
    let [primary, replica] = [0, 1];
    let variants = [
        (1, QUORUM, primary),
        (1, ASYNC, primary),
        (1, QUORUM, replica),
        (1, ASYNC, replica),
        (3, QUORUM, primary),
        (3, ASYNC, replica),
    ];
    for_each_variant(&variants, 0..1, |(shards, directives, member), seed| {
        let scenario = Scenario::formed(seed, shards, 2, directives);
        let shard: Vec<HostId> = (0..scenario.count()).step_by(shards).collect();
        let edited = shard[member];

        scenario.insist(&format!("SET {{b}}account {VALUE}"));
        scenario.insist("FLUSHALL");
        scenario.insist("SET {b}later given-up");
        scenario.run_for(ms(50));
        for &node in shard.iter().rev() {
            scenario.shut_down(node);
        }
        scenario.edit_aof(edited, "*1\r\n$8\r\nFLUSHALL", |bytes, at| bytes.truncate(at));

        for &node in &shard {
            scenario.start(node);
        }
        scenario.run_for(4 * TIMEOUT);
        assert!(scenario.keys_in(edited, slot_of("b")) > 0, "the edit is overwritten");
        assert!(scenario.has_said(edited, "force-local-data"));

        // The other nodes have the same option, as if they shared a configuration file.
        let option = scenario.restart_with_force(edited);
        for &node in &shard {
            scenario.configure(node, &option);
        }
        scenario.run_until("the edit wins", MAX_WAIT, || {
            scenario.has_said(edited, "has replaced the data of its shard")
        });
        scenario.converge();
        assert_eq!(scenario.insist("GET {b}account"), VALUE);
        scenario.wait_for_loss("replaced the data of its shard with its own files");
        assert!(scenario.has_set_aside(shard[2], "given-up"));

        // Each node misses a write, and restarts with the forgotten option.
        for node in [edited, shard[2]] {
            scenario.stop(node, Crash::Kill);
            scenario.insist(&format!("SET {{b}}account {node}"));
            scenario.start(node);
            scenario.run_for(3 * TIMEOUT);
            scenario.converge();
            assert_eq!(scenario.insist("GET {b}account"), node.to_string());
        }
    });
}

#[test]
fn a_node_with_the_only_copy_refuses_a_corrupt_aof_until_the_operator_accepts_it() {
    for_each_variant(&[true, false], 0..1, |waits_for_replica, seed| {
        // Node 1 is a replica, which repairs itself.
        let scenario = Scenario::new(seed, 0, "");
        scenario.start_and_load(scenario.add("appendonly yes"));
        let replica = format!("appendonly yes\nreplicaof {} {PORT}", address(0).ip());
        scenario.start_and_load(scenario.add(&replica));
        let wait_for = |node, value: &str| {
            scenario.run_until("the value", MAX_WAIT, || {
                let reply = scenario.try_call(node, "GET account");
                reply.is_some_and(|reply| reply.to_string() == value)
            });
        };
        scenario.run_for(TIMEOUT);
        scenario.order(0, &format!("SET account {VALUE}"));
        scenario.run_for(ms(50));

        for node in [1, 0] {
            scenario.shut_down(node);
            scenario.edit_aof(node, VALUE, |bytes, at| bytes[at] = b'B');
            scenario.start(node);
            wait_for(1, VALUE);
        }
        scenario.run_until("the refusal", MAX_WAIT, || scenario.has_ended(0));
        assert!(scenario.has_said(0, "does not match its checksum"));

        // The option has no effect on the second start, which must not need it.
        scenario.configure(0, "force-local-data accepted");
        for _ in 0..2 {
            scenario.start(0);
            wait_for(0, "Balance=1000");
            if waits_for_replica {
                wait_for(1, "Balance=1000");
            }
            scenario.shut_down(0);
        }
    });
}
