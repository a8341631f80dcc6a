//! Numbered databases in shards with `min-replicas-to-ack`. All databases have the same key names.

use base::io::simulated::net::{self, Defect, Link};
use base::io::simulated::{self, Crash, HostId};

use super::{MAX_WAIT, QUORUM, Scenario, TIMEOUT, slot_of};
use crate::simulation::client::Connection;
use crate::simulation::workload::{Client, History};
use crate::simulation::{
    BUS_PORT, PORT, address, first_slot, for_each_seed, for_each_variant, healing, ms, operator,
};

const SHARDS: usize = 3;
const DATABASES: usize = 3;

impl Scenario {
    fn with_databases(seed: u64) -> Scenario {
        Scenario::formed(seed, SHARDS, 1, &format!("{QUORUM}\ncluster-databases {DATABASES}"))
    }

    /// Returns the reply to a request, or the error.
    fn call_in(&self, node: HostId, db: usize, request: &str) -> String {
        let request = request.to_owned();
        let reply = self.block_on(async move { operator::order_in(node, db, &request).await });
        reply.map_or_else(|error| error.to_string(), |reply| reply.to_string())
    }

    /// Moves the slot of `b` to the second shard, with the keys of all databases.
    fn begin_reshard_of_databases(&self) {
        let nodes = self.nodes.clone();
        let mut rng = self.new_rng();
        let slot = slot_of("b").0;
        let anchors = [0, 1].map(|shard| first_slot(shard, SHARDS));
        self.begin(async move {
            operator::reshard_databases(&nodes, &mut rng, slot, anchors, DATABASES).await;
        });
    }
}

/// The source or the target dies during the move, while clients work in all databases.
#[test]
fn no_database_loses_a_write_during_a_move() {
    let [source, target] = [0, 1];
    for_each_variant(&[source, target], 0..1, |victim, seed| {
        let scenario = Scenario::with_databases(seed);
        let others: Vec<(usize, History)> = (1..DATABASES).map(|db| (db, <_>::default())).collect();
        let client = |(db, history): &(usize, History), number| {
            Client::new(number, scenario.new_rng(), scenario.running(), history.clone()).in_db(*db)
        };

        let end = simulated::now() + 5 * TIMEOUT;
        for db in &others {
            scenario.begin(client(db, 1).run(end, ms(60)));
        }
        scenario.begin_client(5 * TIMEOUT);
        scenario.run_for(TIMEOUT);

        scenario.begin_reshard_of_databases();
        scenario.run_up_to(TIMEOUT / 2);
        scenario.crash_within(victim, 30, Crash::Kill);
        scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(victim + SHARDS));

        scenario.finish();
        assert_eq!(scenario.owner(slot_of("b")).map(|owner| owner % SHARDS), Some(1));

        for db in &others {
            let mut reader = client(db, 2);
            let history = db.1.clone();
            let findings = scenario
                .block_on(async move { healing::check_history(&mut reader, &history).await });
            assert!(findings.is_empty(), "database {}: {findings:#?}", db.0);
        }
    });
}

/// The target has restored a key, but its reply is lost. If the source fails over, its replica must
/// ask for the rollback.
#[test]
fn a_rollback_affects_only_its_database() {
    for_each_variant(&[false, true], 0..1, |source_fails_over, seed| {
        let scenario = Scenario::with_databases(seed);
        for db in 0..DATABASES {
            scenario.call_in(0, db, &format!("SET {{b}}k {db}"));
        }

        let slot = slot_of("b").0;
        let to = address(1).ip();
        scenario.order(1, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", scenario.id(0)));
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", scenario.id(1)));
        let migrate = |db, options| format!("MIGRATE {to} {PORT} {{b}}k {db} 200 {options}");
        assert!(scenario.call_in(0, 2, &migrate(1, "")).contains("must stay in their database"));
        assert_eq!(scenario.call_in(0, 0, &migrate(0, "")), "OK");

        // This leaves a cached connection on database 2, so the next MIGRATE sends immediately.
        assert_eq!(scenario.call_in(0, 2, &migrate(2, "COPY")), "OK");
        net::impair(Link { from: 1, to: 0, port: Some(PORT) }, Defect::Cut);
        net::impair(Link { from: 0, to: 1, port: Some(BUS_PORT) }, Defect::Cut);
        assert!(scenario.call_in(0, 2, &migrate(2, "REPLACE")).starts_with("IOERR"));
        assert!(scenario.call_in(0, 2, "GET {b}k").starts_with("TRYAGAIN"));
        assert_eq!(scenario.call_in(0, 1, "GET {b}k"), "1");

        if source_fails_over {
            scenario.stop(0, Crash::Kill);
            scenario.run_until("the failover", MAX_WAIT, || scenario.is_primary(SHARDS));
        }

        scenario.repair();
        let at_owner = |db, request| {
            scenario.owner(slot_of("b")).map(|owner| scenario.call_in(owner, db, request))
        };
        let is_removed = || at_owner(2, "DEL {b}k").is_some_and(|reply| reply == "1");
        scenario.run_until("the rollback", MAX_WAIT, is_removed);

        scenario.begin_reshard_of_databases();
        scenario.finish();
        assert_eq!([0, 1, 2].map(|db| at_owner(db, "GET {b}k").unwrap()), ["0", "1", "nil"]);
    });
}

/// A client follows the ASK redirection for the first key of its transaction, which has already
/// moved.
#[test]
fn the_target_rejects_writes_to_a_key_that_may_be_rolled_back() {
    for_each_seed(0..1, |seed| {
        let scenario = Scenario::with_databases(seed);
        scenario.order(0, "MSET {b}moved 1 {b}k 1");

        let slot = slot_of("b").0;
        let to = address(1).ip();
        scenario.order(1, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", scenario.id(0)));
        scenario.order(0, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", scenario.id(1)));
        scenario.order(0, &format!("MIGRATE {to} {PORT} {{b}}moved 0 200"));

        net::impair(Link { from: 1, to: 0, port: Some(PORT) }, Defect::Cut);
        net::impair(Link { from: 0, to: 1, port: Some(BUS_PORT) }, Defect::Cut);
        let migrate = format!("MIGRATE {to} {PORT} {{b}}k 0 200");
        assert!(scenario.call_in(0, 0, &migrate).starts_with("IOERR"));

        let asking = |request: &'static str| {
            scenario.block_on(async move {
                let mut connection = Connection::open(address(1), MAX_WAIT).await.unwrap();
                connection.call("ASKING").await.unwrap();
                connection.call(request).await.unwrap().to_string()
            })
        };
        let reply = asking("MSET {b}moved 2 {b}k 2");
        assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
        assert_eq!(asking("INCR {b}moved"), "2");

        scenario.repair();
        scenario.begin_reshard_of_databases();
        scenario.finish();
    });
}
