//! Users, directives and function libraries that are changed in proxy mode are cluster-wide items.

use std::io;
use std::net::SocketAddr;

use base::io::simulated::{self, Crash, HostId, Suspended};
use base::slots::Slot;

use crate::simulation::scenarios::{ASYNC, CRASHES, MAX_WAIT, MODES, QUORUM, Scenario, TIMEOUT};
use crate::simulation::{
    Connection, Reply, address, combinations, for_each_seed, for_each_variant, ms,
};

const PORT: u16 = 6380;
const GROUP: &str = "cluster-enabled no\nfailover-group shop";
const FILE: &str = "/data/nodes.conf.shared";
const SECRET: &str = "cluster-secret a-secret-of-all-nodes";

#[derive(Clone, Copy, Debug)]
struct Topology {
    shards: usize,
    replicas: usize,
    more: &'static str,
}

const TOPOLOGIES: [Topology; 3] = [
    Topology { shards: 1, replicas: 2, more: GROUP },
    Topology { shards: 2, replicas: 1, more: ASYNC },
    Topology { shards: 3, replicas: 1, more: QUORUM },
];

async fn send(node: HostId, request: String) -> io::Result<Reply> {
    let to = SocketAddr::new(address(node).ip(), PORT);
    Connection::open(to, 10 * TIMEOUT).await?.call(&request).await
}

/// Loads a library with a function of the same name, which returns `result`.
fn load(name: &str, result: &str) -> String {
    let code = format!("redis.register_function('{name}', function() return {result} end)");
    format!(r##"FUNCTION LOAD REPLACE "#!lua name={name}\n{code}""##)
}

impl Scenario {
    /// The configuration file of each node has the user `old`.
    fn sharing(seed: u64, shards: usize, replicas: usize, more: &str) -> Scenario {
        let more = format!("standalone-port {PORT}\nuser old on nopass +@all\n{more}\n");
        Scenario::bootstrapped(seed, shards, replicas, &more)
    }

    fn writer(&self) -> HostId {
        self.owner(Slot(0)).expect("slot 0 has an owner")
    }

    fn try_share(&self, request: &str) -> String {
        self.block_on(send(self.writer(), request.into())).unwrap().to_string()
    }

    #[track_caller]
    fn share(&self, request: &str) {
        self.share_at(self.writer(), request);
    }

    #[track_caller]
    fn share_at(&self, proxy_node: HostId, request: &str) {
        let reply = self.block_on(send(proxy_node, request.into())).unwrap().to_string();
        assert!(!reply.starts_with('-'), "{reply}");
    }

    /// Sends a change whose reply does not matter.
    fn begin_sharing(&self, request: &str) {
        let reply = send(self.writer(), request.into());
        self.begin(async move { _ = reply.await });
    }

    /// A cluster with the user `app`, and a replica without which changes are possible.
    fn with_password(seed: u64, topology: Topology) -> (Scenario, HostId) {
        let Topology { shards, replicas, more } = topology;
        let scenario = Scenario::sharing(seed, shards, replicas, &format!("{more}\n{SECRET}"));
        scenario.share("ACL SETUSER app on >leaked ~* +@all");
        let shard = scenario.shard_of(Slot(16383));
        let replica = shard.into_iter().find(|&node| !scenario.is_primary(node)).unwrap();
        (scenario, replica)
    }

    /// Sends requests over one new connection to the standalone port, and joins their replies.
    fn dialogue(&self, node: HostId, requests: &[&str]) -> String {
        self.continue_dialogue(self.connect(node), requests).1
    }

    fn connect(&self, node: HostId) -> Connection {
        let to = SocketAddr::new(address(node).ip(), PORT);
        self.block_on(Connection::open(to, 10 * TIMEOUT)).unwrap()
    }

    fn continue_dialogue(&self, mut client: Connection, requests: &[&str]) -> (Connection, String) {
        let requests = Vec::from_iter(requests.iter().map(ToString::to_string));
        self.block_on(async move {
            client.move_to_this_task().unwrap();
            let text = match client.pipeline(&requests).await {
                Ok(replies) => Vec::from_iter(replies.iter().map(Reply::to_string)).join(" "),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => panic!("{requests:?}"),
                Err(_) => "closed".into(),
            };
            (client, text)
        })
    }

    #[track_caller]
    fn log_in(&self, node: HostId, credentials: &str) -> Connection {
        let request = format!("AUTH {credentials}");
        let (client, reply) = self.continue_dialogue(self.connect(node), &[&request]);
        assert_eq!(reply, "OK");
        client
    }

    fn whoami(&self, client: Connection) -> String {
        self.continue_dialogue(client, &["ACL WHOAMI"]).1
    }

    fn has_item(&self, node: HostId, name: &str) -> bool {
        self.cluster(node, |cluster| cluster.shared().items().get(name.as_bytes()).is_some())
    }

    /// Deletes so many users that a collection is urgent, and waits for it.
    fn collect_tombstones(&self) {
        let names = String::from_iter((0..300).map(|number| format!(" lease{number}")));
        self.share(&format!("ACL DELUSER{names}"));
        self.run_until("the collection", 5 * TIMEOUT, || {
            !self.running().into_iter().any(|node| self.has_item(node, "user/lease0"))
        });
        self.run_for(2 * TIMEOUT);
    }

    fn has_user(&self, node: HostId, name: &str) -> bool {
        self.inside(node, |server| server.core.acl.by_name(name.as_bytes()).is_some())
    }

    fn isolate_from_all(&self, node: HostId) {
        let others: Vec<HostId> = (0..self.count()).filter(|&other| other != node).collect();
        self.cut(&[node], &others);
        self.cut(&others, &[node]);
    }

    /// Asserts that all nodes have the same users, `maxmemory-samples` and libraries, and returns
    /// them as text.
    #[track_caller]
    fn agreed_setup(&self) -> String {
        let requests = ["ACL LIST", "CONFIG GET maxmemory-samples", "FUNCTION LIST WITHCODE"];
        let setup = |node| requests.map(|request| self.call(node, request).to_string()).concat();
        let expected = setup(self.writer());
        for node in self.members() {
            assert_eq!(setup(node), expected, "node {node}");
        }
        expected
    }
}

#[test]
fn items_outlive_all_nodes() {
    for_each_variant(&TOPOLOGIES, 0..1, |Topology { shards, replicas, more }, seed| {
        let scenario = Scenario::sharing(seed, shards, replicas, more);
        for request in ["ACL DELUSER old", &load("gone", "0"), "FUNCTION DELETE gone"] {
            scenario.share(request);
            scenario.agreed_setup();
        }

        for (node, round) in scenario.members().into_iter().zip(10..) {
            let mut replicas = scenario.members();
            // A primary that has lost its only replica may refuse changes.
            let needed = if shards == 1 { Vec::new() } else { scenario.shard_of(Slot(0)) };
            replicas.retain(|node| !scenario.is_primary(*node) && !needed.contains(node));
            let isolated = replicas[scenario.below(replicas.len())];
            scenario.isolate_from_all(isolated);

            let proxy_nodes =
                Vec::from_iter(scenario.members().into_iter().filter(|&node| node != isolated));
            let share = |request: &str| {
                scenario.share_at(proxy_nodes[scenario.below(proxy_nodes.len())], request)
            };
            share(&format!("ACL SETUSER app reset on nopass ~{round}"));
            share(&format!("CONFIG SET maxmemory-samples {round}"));
            share(&load("orders", &round.to_string()));

            scenario.grow(1);
            scenario.run_up_to(TIMEOUT);
            scenario.repair_network();
            scenario.wait_until_settled(shards);

            scenario.order(node, "CLUSTER LEAVE");
            scenario.run_until("the leave", MAX_WAIT, || {
                assert!(!scenario.members().iter().any(|&node| scenario.has_user(node, "old")));
                !scenario.members().contains(&node)
            });
            assert_eq!(scenario.call(node, "CLUSTER SHARED LIST"), Reply::Array(Vec::new()));
            scenario.stop(node, Crash::Kill);
            simulated::host(node, |host| host.is_in_service = false);
            scenario.wait_until_settled(shards);

            let setup = scenario.agreed_setup();
            let has = |words| setup.contains(&format!("{words}{round}"));
            assert!(["~", "samples ", "return "].into_iter().all(has), "{setup}");
            assert!(!setup.contains("user old") && !setup.contains("gone"), "{setup}");
        }
    });
}

/// The nodes have no data files, so only the cluster-wide items can restore the library.
#[test]
fn items_beat_the_configuration_after_a_power_loss_until_they_are_forgotten() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 3, 0, "appendonly no");
        scenario.share(&load("orders", "1"));
        scenario.share("CONFIG SET maxmemory-samples 7");
        scenario.share("ACL DELUSER old");
        let setup = scenario.agreed_setup();

        for node in 0..3 {
            scenario.stop(node, Crash::PowerLoss);
        }
        for node in 0..3 {
            scenario.start(node);
            assert!(!scenario.has_user(node, "old"));
        }
        scenario.wait_until_settled(3);
        assert_eq!(scenario.agreed_setup(), setup);
        assert!(scenario.has_logged("The cluster-wide item user/old overrides"));

        scenario.share("CLUSTER SHARED FORGET user/old");
        scenario.restart(1);
        assert!(scenario.has_user(1, "old"));

        scenario.stop(1, Crash::Kill);
        for path in [FILE.to_owned(), format!("{FILE}.copy")] {
            simulated::host(1, |host| host.disk.write(path, b"1 {"));
        }
        scenario.start(1);
        assert!(!scenario.is_running(1));
        assert!(scenario.has_logged("Cannot read the cluster-wide settings"));
    });
}

#[test]
fn a_node_with_a_full_disk_is_named_and_saves_later() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 3, 0, "appendonly no");
        for full in 0..3 {
            simulated::host(full, |host| host.disk.capacity = Some(host.disk.used_bytes()));
            let reply = scenario.try_share(&format!("ACL SETUSER user{full}"));
            let words = format!("{} cannot save", scenario.id(full));
            assert!(reply.contains("The change stands") && reply.contains(&words), "{reply}");
            scenario.agreed_setup();

            simulated::host(full, |host| host.disk.repair());
            scenario.run_for(2 * TIMEOUT);
            scenario.restart(full);
            assert!(scenario.has_user(full, &format!("user{full}")));
            scenario.wait_until_settled(3);
        }
    });
}

#[test]
fn a_primary_that_is_cut_off_changes_nothing() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 3, 0, "");
        scenario.isolate_from_all(scenario.writer());
        let reply = scenario.try_share("ACL DELUSER old");
        assert!(reply.contains("Nothing has changed"), "{reply}");
        assert!(scenario.has_user(scenario.writer(), "old"));
    });
}

/// The primary dies when a change has reached only its own file. Its clock is an hour ahead.
#[test]
fn a_successor_beats_the_unfinished_change_of_its_predecessor() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 1, 2, &format!("{GROUP}\n{QUORUM}"));
        let former = scenario.writer();
        simulated::host(former, |host| host.clock_offset_us += 3_600_000_000);

        scenario.begin_sharing("ACL SETUSER old ~more");
        let is_saved = || simulated::host(former, |host| host.disk.read(FILE).is_some());
        assert!(simulated::run_until(simulated::now() + TIMEOUT, is_saved));
        scenario.stop(former, Crash::Kill);

        scenario.run_until("a successor deletes the user", MAX_WAIT, || {
            scenario.owner(Slot(0)).is_some() && scenario.try_share("ACL DELUSER old") == "1"
        });

        scenario.start(former);
        scenario.wait_until_settled(1);
        assert!(!scenario.agreed_setup().contains("user old"));
    });
}

#[test]
fn the_nodes_agree_after_a_crash_at_any_step_of_a_change() {
    for_each_variant(&combinations(&MODES, &CRASHES), 0..1, |(mode, how), seed| {
        let scenario = Scenario::sharing(seed, 1, 2, mode);
        let former = scenario.writer();
        scenario.crash_within(former, 40, how);
        let reply = scenario.block_on(send(former, load("orders", "1")));

        scenario.run_for(4 * TIMEOUT);
        scenario.repair();
        scenario.wait_until_settled(1);
        let is_loaded = scenario.agreed_setup().contains("orders");
        assert!(is_loaded || reply.ok().is_none_or(|reply| reply.is_error()));
    });
}

/// The primary is missing an item, as a successor that was down would be. Then several clients make
/// changes concurrently.
#[test]
fn a_change_builds_on_all_earlier_changes() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 3, 0, "");
        scenario.share("ACL SETUSER app ~first");
        let writer = scenario.writer();
        scenario.inside(writer, |server| {
            server.core.acl.delete_user(b"app");
            *server.core.cluster.as_mut().unwrap().shared_mut() = Default::default();
        });

        for client in 0..5 {
            scenario.begin_sharing(&format!("ACL SETUSER app ~key{client}"));
        }
        scenario.wait_for_tasks();
        let setup = scenario.agreed_setup();
        assert!(setup.contains("~first") && setup.matches("~key").count() == 5, "{setup}");
    });
}

#[test]
fn a_client_that_goes_away_does_not_hold_up_other_changes() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 3, 0, "");
        simulated::suspend((scenario.writer() + 1) % 3, Suspended::All);
        scenario.begin_sharing("ACL SETUSER first");
        scenario.run_for(ms(100));
        scenario.order(scenario.writer(), "CLIENT KILL TYPE normal");

        scenario.repair();
        scenario.share("ACL SETUSER second");
        assert!(scenario.agreed_setup().contains("user first"));
    });
}

#[test]
fn a_new_node_gets_a_role_only_with_all_items() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 1, 2, GROUP);
        // Large libraries keep the user out of the first message.
        let long = format!("'{}'", "a".repeat(600_000));
        for name in ["first", "second"] {
            scenario.share(&load(name, &long));
        }
        scenario.share("ACL DELUSER old");

        scenario.grow(1);
        let filter = |kind| scenario.order(3, &format!("DEBUG DROP-CLUSTER-PACKET-FILTER {kind}"));
        // Drop the packet type that carries items. The planner's orders use a different type.
        filter(0x7272);
        scenario.run_for(3 * TIMEOUT);
        assert!(
            scenario.cluster(3, |cluster| cluster.nodes().len() == 4 && cluster.me().is_primary())
        );

        filter(-1);
        scenario.run_until("the role", MAX_WAIT, || !scenario.is_primary(3));
        assert!(!scenario.has_user(3, "old"));
    });
}

#[test]
fn a_shared_min_replicas_to_ack_rises_and_falls() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 1, 2, GROUP);
        for acks in ["2", "1"] {
            scenario.share(&format!("CONFIG SET min-replicas-to-ack {acks}"));
            scenario.run_until("the new quorum", MAX_WAIT, || {
                scenario.cluster(0, |cluster| {
                    cluster.role().shard().members().current.acks.to_string() == acks
                })
            });
        }
    });
}

#[test]
fn a_restarted_node_refuses_the_credentials_that_were_revoked_meanwhile() {
    for_each_variant(&TOPOLOGIES, 0..1, |topology, seed| {
        let (scenario, away) = Scenario::with_password(seed, topology);
        for (change, attempt, error) in [
            ("ACL SETUSER app resetpass >new", "AUTH app leaked", "-WRONGPASS"),
            ("CONFIG SET requirepass first", "ACL WHOAMI", "-NOAUTH"),
        ] {
            scenario.stop(away, scenario.any_crash());
            scenario.share(change);
            scenario.start(away);
            let reply = scenario.dialogue(away, &[attempt]);
            assert!(reply.starts_with(error), "{reply}");
            scenario.run_for(3 * TIMEOUT);
        }
    });
}

#[test]
fn a_thawed_node_closes_the_connections_of_a_recreated_user() {
    for_each_variant(&TOPOLOGIES, 0..1, |topology, seed| {
        let (scenario, away) = Scenario::with_password(seed, topology);
        scenario.share("ACL SETUSER kept on >first +@all");
        let clients =
            ["app leaked", "old any", "kept first"].map(|user| scenario.log_in(away, user));
        scenario.run_for(TIMEOUT);

        simulated::suspend(away, Suspended::All);
        scenario.share("ACL DELUSER app old");
        for user in ["app", "old", "kept"] {
            scenario.share(&format!("ACL SETUSER {user} reset on >new +@all"));
        }
        scenario.repair();
        assert_eq!(clients.map(|client| scenario.whoami(client)), ["closed", "closed", "kept"]);
    });
}

#[test]
fn a_node_that_was_cut_off_takes_back_the_logins_that_came_too_late() {
    let [group, plain, quorum] = TOPOLOGIES;
    let variants = [(group, false), (plain, true), (quorum, false), (quorum, true)];
    for_each_variant(&variants, 0..1, |(topology, restarts), seed| {
        let (scenario, away) = Scenario::with_password(seed, topology);
        let early = scenario.log_in(away, "app leaked");
        scenario.isolate_from_all(away);
        scenario.share("ACL SETUSER app resetpass >new");
        scenario.share("ACL SETUSER old ~more");

        if restarts {
            scenario.restart(away);
        }
        let late = ["app leaked", "old any"].map(|user| scenario.log_in(away, user));
        scenario.repair_network();
        scenario.run_for(3 * TIMEOUT);
        assert_eq!(late.map(|client| scenario.whoami(client)), ["closed", "old"]);
        assert!(restarts || scenario.whoami(early) == "app");

        // Now that the node is up to date, a new password spares the connections again.
        let client = scenario.log_in(away, "app new");
        scenario.share("ACL SETUSER app resetpass >newer");
        assert_eq!(scenario.whoami(client), "app");
    });
}

#[test]
fn a_restart_of_all_nodes_delays_logins_only_until_the_nodes_are_connected() {
    for_each_variant(&TOPOLOGIES, 0..1, |topology, seed| {
        let (scenario, _) = Scenario::with_password(seed, topology);
        for node in 0..scenario.count() {
            scenario.stop(node, Crash::PowerLoss);
        }
        for node in 0..scenario.count() {
            scenario.start(node);
        }

        let started = simulated::now();
        for node in 0..scenario.count() {
            scenario.log_in(node, "app leaked");
        }
        assert!(simulated::now() < started + TIMEOUT / 2);
    });
}

#[test]
fn no_file_brings_a_user_back_after_the_tombstones_are_collected() {
    for_each_variant(&TOPOLOGIES, 0..1, |topology, seed| {
        let (scenario, away) = Scenario::with_password(seed, topology);
        scenario.share("ACL SETUSER kept");
        scenario.configure(away, "user local on nopass");
        scenario.restart(away);
        scenario.run_for(3 * TIMEOUT);
        let old_file = simulated::host(away, |host| host.disk.read(FILE).unwrap().to_vec());

        scenario.share("ACL DELUSER app old local");
        for _ in 0..2 {
            scenario.collect_tombstones();
        }
        assert!(!scenario.has_item(away, "user/app"));
        scenario.restart(away);
        assert!(!scenario.has_user(away, "old") && !scenario.has_user(away, "local"));

        scenario.stop(away, Crash::Kill);
        simulated::host(away, |host| host.disk.write(FILE, &old_file));
        scenario.start(away);
        assert!(scenario.dialogue(away, &["AUTH app leaked"]).starts_with("-WRONGPASS"));
        scenario.run_for(2 * TIMEOUT);
        for node in scenario.running() {
            let users = ["app", "old", "local", "kept"].map(|user| scenario.has_user(node, user));
            assert_eq!(users, [false, false, false, true]);
        }
    });
}

#[test]
fn forwarding_and_replication_follow_the_password_of_the_default_user() {
    for_each_variant(&TOPOLOGIES, 0..1, |topology, seed| {
        let (scenario, replica) = Scenario::with_password(seed, topology);
        for (change, password) in [
            ("CONFIG SET requirepass first timeout 900", "first"),
            ("ACL SETUSER default resetpass >second", "second"),
            ("CONFIG SET requirepass ''", "any"),
        ] {
            assert_eq!(scenario.dialogue(replica, &["AUTH app leaked", change]), "OK OK");
            scenario.restart(replica);
            scenario.run_until("replication", MAX_WAIT, || {
                scenario.inside(replica, |server| !server.core.replication.lacks_primary())
            });

            let login = format!("AUTH default {password}");
            for node in scenario.running() {
                assert_eq!(scenario.dialogue(node, &[&login, "SET a 1", "SET b 2"]), "OK OK OK");
                assert_eq!(scenario.call(node, "PING").is_error(), password != "any");
            }
        }
    });
}

#[test]
fn a_shared_appendonly_never_makes_a_node_load_an_outdated_aof() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::sharing(seed, 3, 0, "appendonly yes");
        let node = scenario.owner(Slot::of_key(b"key")).unwrap();
        let value_after_crash = || {
            scenario.stop(node, Crash::Kill);
            scenario.start(node);
            scenario.run_for(5 * TIMEOUT);
            scenario.try_share("GET key")
        };

        for request in ["SET key outdated", "CONFIG SET appendonly no", "SET key saved"] {
            scenario.share(request);
        }
        scenario.order(node, "SAVE");
        // The crash comes before the end of the first rewrite.
        scenario.order(node, "CONFIG SET rdb-key-save-delay 10000000");
        scenario.share("CONFIG SET appendonly yes");
        assert_eq!(value_after_crash(), "saved");

        scenario.share("SET key appended");
        assert_eq!(value_after_crash(), "appended");
    });
}
