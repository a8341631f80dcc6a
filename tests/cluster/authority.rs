//! The users for backups, dashboards and replicas can do only what those jobs need.

use common::cluster::{Member, start_cluster, wait_for_cluster};
use common::replica::Replica;
use common::search::dialogue;
use common::{Client, Node, field, wait_until};

const SECRET: (&str, &str) = ("cluster-secret", "a secret of the whole cluster");
const NOPERM: &str = "(error) NOPERM";

/// Creates the user `name` with the password `word`, and logs in.
fn log_in(mut client: Client, name: &str, rules: &str) -> Client {
    assert_eq!(client.ask(&format!("ACL SETUSER {name} reset on >word {rules}")), "OK");
    assert_eq!(client.ask(&format!("AUTH {name} word")), "OK");
    client
}

#[test]
fn an_action_needs_its_own_permission() {
    const ACTIONS: [(&str, &str); 6] = [
        ("cluster|autopilot|pause", "CLUSTER AUTOPILOT pause"),
        ("cluster|autopilot|resume", "CLUSTER AUTOPILOT RESUME"),
        ("cluster|autopilot|replace-lost", "CLUSTER AUTOPILOT REPLACE-LOST"),
        ("cluster|autopilot|acknowledge-loss", "CLUSTER AUTOPILOT ACKNOWLEDGE-LOSS"),
        ("cluster|shared|forget", "CLUSTER SHARED FORGET user/default"),
        ("replconf|backup", "REPLCONF BACKUP PAUSE"),
    ];
    let members = start_cluster(1, &[]);
    let node = &members[0];

    let mut reader =
        log_in(node.connect(), "reader", "+cluster|autopilot +cluster|shared +replconf");
    dialogue(
        &mut reader,
        &[
            ("CLUSTER AUTOPILOT STATUS", "state"),
            ("CLUSTER SHARED LIST", "[]"),
            ("REPLCONF capa eof", "OK"),
            ("REPLCONF capa eof BACKUP PAUSE", "(error) ERR syntax error"),
        ],
    );
    for (action, request) in ACTIONS {
        let refusal =
            format!("NOPERM User reader has no permissions to run the '{action}' command");
        assert_eq!(reader.run(request).error(), refusal);
    }

    let mut admin = node.connect();
    for (action, request) in ACTIONS {
        let (command, _) = action.rsplit_once('|').unwrap();
        for (rules, is_allowed) in [
            (format!("+{action}"), true),
            (format!("+{action} +{command}"), true),
            ("+@admin".into(), true),
            ("+cluster".into(), action.starts_with("cluster")),
            (format!("+@all -{action} +{command}"), false),
            (format!("+@all -{command}"), false),
            (format!("+@all -{command} +{command} +{command}"), false),
            (format!("+{action} -{command} +{command}"), false),
            (format!("+@all -@admin +{command}"), false),
        ] {
            assert_eq!(admin.ask(&format!("ACL SETUSER first reset {rules}")), "OK");
            // The rules that are saved must mean the same as those that were given.
            let saved = admin.run("ACL GETUSER first").items()[5].text();
            assert_eq!(admin.ask(&format!("ACL SETUSER second reset {saved}")), "OK");

            for user in ["first", "second"] {
                let reply = admin.ask(&format!("ACL DRYRUN {user} {request}"));
                assert_eq!(reply == "OK", is_allowed, "{rules}, saved as {saved}: {reply}");
            }
        }
    }
}

/// Starts two nodes that log in to each other as a user that can only replicate.
fn with_replication_user(more: &[(&str, &str)]) -> Vec<Member> {
    let settings = [&[("masteruser", "replica"), ("masterauth", "word")], more].concat();
    let members = start_cluster(2, &settings);
    for member in &members {
        log_in(member.connect(), "replica", "+psync +replconf +ping +cluster|myid");
    }
    members
}

#[test]
fn the_password_of_masteruser_is_not_enough_to_act_as_another_user() {
    let members = with_replication_user(&[SECRET]);
    for proof in ["", "PROOF 0123456789abcdef0123456789abcdef"] {
        let forward = format!("CLIENT FORWARD default 0 2 192.0.2.7:4000 {proof}");
        dialogue(
            &mut members[0].connect(),
            &[("AUTH replica word", "OK"), (forward.trim(), NOPERM), ("ACL USERS", NOPERM)],
        );
    }

    // The nodes themselves have the secret. The key `a` is on the second one.
    let mut application = Client::connect(members[0].standalone_address());
    dialogue(&mut application, &[("SET a 1", "OK"), ("DBSIZE", "1")]);
}

#[test]
fn a_restricted_masteruser_cannot_forward_without_a_secret() {
    let members = with_replication_user(&[]);
    let reply = Client::connect(members[0].standalone_address()).ask("SET a 1");
    assert!(reply.contains("Only masteruser with cluster-secret"), "{reply}");
}

/// Starts a cluster with one primary and its replica.
fn shard() -> Vec<Member> {
    let settings = [("repl-diskless-sync-delay", "0")];
    let mut members = start_cluster(1, &settings);
    members.push(Member::start(&settings));
    members[0].meet(&members[1]);
    wait_for_cluster(&members);

    assert_eq!(members[1].connect().ask(&format!("CLUSTER REPLICATE {}", members[0].id())), "OK");
    wait_until("the replica has the data", || members[1].info("master_link_status") == "up");
    members
}

#[test]
fn a_backup_user_cannot_pose_as_a_replica_of_the_cluster() {
    let members = shard();
    let mut backup = log_in(members[0].connect(), "backup", "+psync +replconf");

    assert_eq!(backup.ask(&format!("REPLCONF capa node={}", members[1].id())), "OK");
    assert!(backup.run("PSYNC ? -1").error().starts_with("NOPERM Only masteruser"));
    assert_eq!(members[0].info("sync_full"), "1");
}

#[test]
fn a_backup_user_is_not_recognized_by_the_address_of_a_replica() {
    let mut members = shard();
    let port = members[1].port();
    members[1].stop();
    let mut admin = members[0].connect();
    wait_until("the replica is gone", || field(&mut admin, "connected_slaves") == "0");

    let mut backup = log_in(members[0].connect(), "backup", "+psync +replconf");
    assert_eq!(backup.ask(&format!("REPLCONF listening-port {port}")), "OK");
    backup.send(&["PSYNC", "?", "-1"]);
    backup.read_line();
    backup.read_snapshot();
    backup.send(&["REPLCONF", "ACK", "1"]);
    wait_until("the impostor is online", || admin.ask("INFO replication").contains("state=online"));

    assert_eq!(admin.ask("CONFIG SET min-replicas-to-ack 1"), "OK");
    assert_eq!(field(&mut admin, "min_replicas_to_ack_good"), "0");
}

#[test]
fn psync_does_not_promote_a_replica_of_a_cluster() {
    let members = shard();
    let request = format!("PSYNC {} 1 FAILOVER", members[1].info("master_replid"));
    assert!(members[1].connect().run(&request).error().contains("not allowed in cluster mode"));
    assert_eq!(members[1].info("role"), "slave");
}

#[test]
fn psync_promotes_a_replica_only_for_a_user_who_could_do_that_anyway() {
    let primary = Node::configured(&[("repl-diskless-sync-delay", "0")]);
    let replica = Node::configured(&[("masteruser", "replica")]);
    let mut admin = replica.connect();
    admin.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));
    wait_until("the replica has the data", || field(&mut admin, "master_link_status") == "up");
    let id = field(&mut admin, "master_replid");

    let mut backup = log_in(replica.connect(), "backup", "+psync +replconf");
    dialogue(&mut backup, &[(&format!("PSYNC {id} 1 FAILOVER"), NOPERM)]);
    dialogue(&mut admin, &[(&format!("PSYNC {id} x FAILOVER"), "(error) ERR value is not")]);
    assert_eq!(field(&mut admin, "role"), "slave");

    let mut node = log_in(replica.connect(), "replica", "+psync +replconf");
    node.send(&["PSYNC", &id, "1", "FAILOVER"]);
    wait_until("the replica is promoted", || field(&mut admin, "role") == "master");
}

#[test]
fn a_replica_cannot_acknowledge_future_writes() {
    let node = Node::configured(&[("repl-diskless-sync-delay", "0")]);
    let mut client = node.connect();
    let mut replica = Replica::sync(node.address());
    client.run("SET first 1");
    replica.send(&format!("REPLCONF ACK {}", i64::MAX));
    assert_eq!(client.run("WAIT 1 0").int(), 1);

    client.run("SET second 2");
    assert_eq!(client.run("WAIT 1 100").int(), 0);
}
