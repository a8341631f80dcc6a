//! Tests when a write is acknowledged while the AOF is slow or has no base file yet, or while an
//! RDB save is failing.

use std::cell::RefCell;
use std::rc::Rc;

use base::io::simulated::net::{self, Link};
use base::io::simulated::{self, Crash, HostId, Suspended};

use super::{Connection, PORT, Simulation, address, combinations, for_each_variant, ms, spawn};

const PRIMARY: HostId = 0;
const REPLICA: HostId = 1;

/// A write whose reply may take long.
struct Write(Rc<RefCell<Option<String>>>);

impl Write {
    fn begin(node: HostId) -> Write {
        let reply = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&reply);
        spawn(async move {
            let mut client = Connection::open(address(node), ms(60_000)).await.unwrap();
            *slot.borrow_mut() =
                client.call("SET key value").await.ok().map(|reply| reply.to_string());
        });
        Write(reply)
    }

    /// Begins a write, and checks that no reply comes for some seconds.
    #[track_caller]
    fn held(simulation: &Simulation, node: HostId) -> Write {
        let write = Write::begin(node);
        simulation.run_for(ms(2500));
        assert_eq!(*write.0.borrow(), None);
        write
    }

    #[track_caller]
    fn reply_within(&self, simulation: &Simulation, time_ms: u64) -> String {
        simulation.run_until("the reply", ms(time_ms), || self.0.borrow().is_some());
        self.0.take().unwrap()
    }
}

fn single(seed: u64, directives: &str) -> Simulation {
    let simulation = Simulation::new(seed);
    simulation.start_and_load(simulation.add(directives));
    simulation
}

/// Starts a primary, and a replica with the given `appendfsync` policy. The disk of the replica is
/// in the state `disk` during the full sync.
fn pair(seed: u64, policy: &str, disk: Suspended) -> Simulation {
    let simulation = single(seed, "min-replicas-to-ack 1");
    let directives = format!("appendonly yes\nappendfsync {policy}\nrepl-diskless-load swapdb");
    simulation.start_and_load(simulation.add(&directives));

    simulated::suspend(REPLICA, disk);
    simulation.call(REPLICA, &format!("REPLICAOF {} {PORT}", address(PRIMARY).ip()));
    let is_up = || simulation.call(REPLICA, "INFO replication").field("master_link_status") == "up";
    simulation.run_until("the link is up", ms(5000), is_up);
    simulation.run_for(ms(200));
    simulation
}

#[track_caller]
fn assert_survives(simulation: &Simulation, node: HostId, how: Crash) {
    simulated::crash(node, how);
    simulation.run_until("the end of the process", ms(1000), || simulation.has_ended(node));
    simulation.start_and_load(node);
    assert_eq!(simulation.call(node, "GET key").to_string(), "value");
}

#[test]
fn a_replica_acknowledges_a_write_as_soon_as_it_is_in_its_aof() {
    let variants = combinations(&["always", "everysec", "no"], &[true, false]);
    for_each_variant(&variants, 0..1, |(policy, has_base), seed| {
        let disk = if has_base { Suspended::Nothing } else { Suspended::Workers };
        let simulation = pair(seed, policy, disk);
        simulated::suspend(REPLICA, Suspended::Workers);
        let write = Write::held(&simulation, PRIMARY);

        // WAIT and INFO still count what the replica has processed.
        let info = simulation.call(PRIMARY, "INFO replication");
        let offset = format!("offset={},", info.field("master_repl_offset"));
        assert!(info.field("slave0").contains(&offset), "{info}");

        simulated::suspend(REPLICA, Suspended::Nothing);
        // With `everysec`, a change of this age must also wait for the next fsync.
        let time_ms = if policy == "everysec" { 1100 } else { 100 };
        assert_eq!(write.reply_within(&simulation, time_ms), "OK");
        let how = if policy == "always" { Crash::PowerLoss } else { Crash::Kill };
        assert_survives(&simulation, REPLICA, how);
    });
}

#[test]
fn a_replica_reports_its_aof_offset_only_if_the_primary_asks() {
    let simulation = pair(0, "always", Suspended::Nothing);
    simulation.call(PRIMARY, "CONFIG SET min-replicas-to-ack 0");

    net::start_tap();
    for _ in 0..20 {
        Write::begin(PRIMARY).reply_within(&simulation, 100);
    }
    let sent = net::tapped(Link { from: REPLICA, to: PRIMARY, port: None });
    assert!(String::from_utf8_lossy(&sent).matches("REPLCONF").count() <= 1);
}

#[test]
fn a_promoted_replica_acknowledges_writes_only_with_its_first_base() {
    let simulation = pair(0, "always", Suspended::Workers);
    simulation.call(REPLICA, "REPLICAOF NO ONE");
    let write = Write::held(&simulation, REPLICA);

    simulated::suspend(REPLICA, Suspended::Nothing);
    assert_eq!(write.reply_within(&simulation, 100), "OK");
    assert_survives(&simulation, REPLICA, Crash::PowerLoss);
}

/// Returns a node whose first base is not written, and a write that waits for this base.
fn waiting_for_base() -> (Simulation, Write) {
    let simulation = single(0, "appendfsync always");
    simulated::suspend(PRIMARY, Suspended::Workers);
    simulation.call(PRIMARY, "CONFIG SET appendonly yes");
    simulation.configure(PRIMARY, "appendonly yes");
    let write = Write::held(&simulation, PRIMARY);
    (simulation, write)
}

#[test]
fn weaker_durability_ends_the_wait_for_the_first_base() {
    for setting in ["appendonly no", "appendfsync everysec"] {
        let (simulation, write) = waiting_for_base();
        simulation.call(PRIMARY, &format!("CONFIG SET {setting}"));
        simulated::suspend(PRIMARY, Suspended::Nothing);
        assert_eq!(write.reply_within(&simulation, 100), "OK");
    }
}

#[test]
fn writes_are_refused_while_the_first_base_fails() {
    let (simulation, write) = waiting_for_base();
    simulated::host(PRIMARY, |host| host.disk.is_failing = true);
    simulated::suspend(PRIMARY, Suspended::Nothing);
    assert!(write.reply_within(&simulation, 1500).starts_with("-MISCONF"));
    assert!(Write::begin(PRIMARY).reply_within(&simulation, 100).starts_with("-MISCONF"));

    simulated::host(PRIMARY, |host| host.disk.repair());
    let is_accepted = || !simulation.call(PRIMARY, "SET key value").is_error();
    simulation.run_until("the rewrite succeeds", ms(10_000), is_accepted);
    assert_survives(&simulation, PRIMARY, Crash::PowerLoss);
}

/// No write is accepted, so no change could ever reach the save point.
#[test]
fn a_failed_save_that_stops_writes_is_repeated_without_changes() {
    let simulation = Simulation::new(0);
    simulation.start_and_load(simulation.add("save 1 1"));

    simulated::host(PRIMARY, |host| host.disk.is_failing = true);
    simulation.call(PRIMARY, "BGSAVE");
    let is_refused = || simulation.call(PRIMARY, "PING").is_error();
    simulation.run_until("the save fails", ms(1000), is_refused);

    simulated::host(PRIMARY, |host| host.disk.repair());
    simulation.run_until("a later save succeeds", ms(10_000), || !is_refused());
}

#[test]
fn enabling_the_aof_does_not_block_writes() {
    let simulation = pair(1, "everysec", Suspended::Nothing);
    simulation.call(REPLICA, "CONFIG SET appendonly no");
    simulation.run_for(ms(200));

    for node in [PRIMARY, REPLICA] {
        simulated::suspend(node, Suspended::Workers);
        simulation.call(node, "CONFIG SET appendonly yes");
        assert_eq!(Write::begin(PRIMARY).reply_within(&simulation, 100), "OK");
    }

    simulated::suspend(REPLICA, Suspended::Nothing);
    simulation.run_for(ms(500));
    assert_survives(&simulation, REPLICA, Crash::Kill);
}

/// Startup must truncate a partial command if the node had an AOF, and otherwise create the AOF.
#[test]
fn a_node_starts_on_a_full_volume() {
    for_each_variant(&["appendonly yes", "save 900 1"], 0..1, |persistence, seed| {
        let simulation = single(seed, persistence);
        simulation.call(PRIMARY, "SET kept 1");
        simulation.call(PRIMARY, "SAVE");

        simulated::host(PRIMARY, |host| host.disk.capacity = Some(host.disk.used_bytes() + 10));
        Write::begin(PRIMARY);
        simulation.run_for(ms(200));
        simulated::crash(PRIMARY, Crash::Kill);
        simulation.run_until("the end of the process", ms(1000), || simulation.has_ended(PRIMARY));

        simulation.configure(PRIMARY, "appendonly yes");
        simulation.start_and_load(PRIMARY);
        let write = Write::begin(PRIMARY);
        simulation.run_for(ms(2000));
        assert_ne!(write.0.borrow().as_deref(), Some("OK"));
        assert_eq!(simulation.call(PRIMARY, "GET kept").to_string(), "1");

        simulated::host(PRIMARY, |host| host.disk.repair());
        let is_accepted = || !simulation.call(PRIMARY, "SET key value").is_error();
        simulation.run_until("the file has room", ms(10_000), is_accepted);
        assert_survives(&simulation, PRIMARY, Crash::Kill);
        assert_eq!(simulation.call(PRIMARY, "GET kept").to_string(), "1");
    });
}
