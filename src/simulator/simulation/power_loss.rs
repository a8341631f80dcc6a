//! Power losses at specific moments on a single node. After the restart, the node must have every
//! write that its settings guarantee, in the original order.

use std::time::Duration;

use base::io::simulated::{self, Crash};
use base::rng::Rng;

use super::{
    Connection, Simulation, address, ask, for_each_seed, for_each_variant, ms, sleep, spawn,
};

/// The window of writes that `appendfsync everysec` may lose.
const EVERYSEC: Duration = ms(2000);

/// Values vary in length so that they fall differently across disk blocks.
fn value(number: usize) -> String {
    format!("{number}:{}", "x".repeat(number * 37 % 300))
}

fn start(seed: u64, directives: &str) -> Simulation {
    let simulation = Simulation::new(seed);
    simulation.start_and_load(simulation.add(directives));
    simulation
}

fn wait_for(simulation: &Simulation, field: &str, value: &str) {
    let has_value = || simulation.call(0, "INFO persistence").field(field) == value;
    simulation.run_until(field, ms(10_000), has_value);
}

/// Lets the node lose power before one of its next `effects` writes to a socket or to the disk.
fn lose_power_within(seed: u64, effects: u64) {
    let effects = Rng::seeded(seed).below(effects);
    simulated::host(0, |host| host.crashes_after = Some((effects, Crash::PowerLoss)));
}

/// Appends values until the node is gone, and sends `request` after every eighth value. Returns the
/// times at which the values were acknowledged, and how many came before the last `+OK`.
async fn write(pause: Duration, request: &str) -> (Vec<Duration>, usize) {
    let mut times = Vec::new();
    let mut before_ok = 0;
    let mut client = Connection::open(address(0), ms(1000)).await.expect("a connection");
    while client.call(&format!("RPUSH list {}", value(times.len()))).await.is_ok() {
        times.push(simulated::now());
        if times.len() % 8 == 0 {
            let reply = client.call(request).await.map(|reply| reply.to_string());
            before_ok =
                if reply.is_ok_and(|reply| reply == "OK") { times.len() } else { before_ok };
        }
        sleep(pause).await;
    }
    (times, before_ok)
}

fn restart(simulation: &Simulation, how: Crash) {
    simulated::crash(0, how);
    simulation.run_until("the end of the process", ms(1000), || simulation.has_ended(0));
    simulation.start_and_load(0);
}

#[track_caller]
fn assert_kept(simulation: &Simulation, guaranteed: usize) {
    restart(simulation, Crash::PowerLoss);

    let list = simulation.call(0, "LRANGE list 0 -1");
    let found: Vec<String> = list.elements().iter().map(ToString::to_string).collect();
    assert!(found.len() >= guaranteed, "{} of {guaranteed} writes are there", found.len());
    assert_eq!(found, (0..found.len()).map(value).collect::<Vec<_>>());
}

#[test]
fn every_acknowledged_write_survives_with_appendfsync_always() {
    for_each_variant(&["yes", "no"], 0..30, |preamble, seed| {
        let directives =
            format!("appendonly yes\nappendfsync always\naof-use-rdb-preamble {preamble}");
        let simulation = start(seed, &directives);
        lose_power_within(seed, 150);
        let (times, _) = simulation.block_on(write(ms(0), "BGREWRITEAOF"));
        assert_kept(&simulation, times.len());
    });
}

#[test]
fn only_two_seconds_are_lost_with_appendfsync_everysec() {
    for_each_variant(&["PING", "BGREWRITEAOF"], 0..10, |request, seed| {
        let simulation = start(seed, "appendonly yes\nappendfsync everysec");
        lose_power_within(seed, 150);
        let (times, _) = simulation.block_on(write(ms(100), request));
        let last = times.last().copied().unwrap_or_default();
        assert_kept(&simulation, times.iter().filter(|&&time| time + EVERYSEC < last).count());
    });
}

#[test]
fn a_saved_snapshot_survives() {
    for_each_seed(0..30, |seed| {
        let simulation = start(seed, "save 3600 1000000");
        lose_power_within(seed, 60);
        let (_, saved) = simulation.block_on(write(ms(0), "SAVE"));
        assert_kept(&simulation, saved);
    });
}

#[test]
fn writes_during_the_first_rewrite_survive_once_it_has_ended() {
    for_each_seed(0..10, |seed| {
        let simulation = start(seed, "appendfsync always");
        // The threads of the AOF fall behind the client.
        simulated::host(0, |host| host.worker_lag = ms(30));
        simulation.call(0, &format!("RPUSH list {}", value(0)));
        simulation.call(0, "CONFIG SET appendonly yes");

        let mut writes = 1;
        while simulation.call(0, "INFO persistence").field("aof_rewrite_in_progress") == "1" {
            simulation.call(0, &format!("RPUSH list {}", value(writes)));
            writes += 1;
        }
        assert!(writes > 1, "no write has met the rewrite");

        simulation.configure(0, "appendonly yes");
        assert_kept(&simulation, writes);
    });
}

/// Each write arrives in its own turn of the event loop, much faster than the writer takes steps.
#[test]
fn a_lagging_writer_keeps_up_with_many_small_writes() {
    const WRITES: u64 = 300;
    let simulation = start(0, "appendonly yes\nappendfsync always");
    simulated::host(0, |host| host.worker_lag = ms(30));
    for number in 0..WRITES {
        spawn(async move {
            sleep(ms(2 * number)).await;
            _ = ask(0, "INCR count").await;
        });
    }

    simulation.run_for(ms(2 * WRITES + 500));
    restart(&simulation, Crash::PowerLoss);
    assert_eq!(simulation.call(0, "GET count").to_string(), WRITES.to_string());
}

#[test]
fn loaded_writes_of_a_killed_process_survive() {
    for_each_seed(0..10, |seed| {
        let simulation = start(seed, "appendonly yes\nappendfsync no");
        simulation.call(0, &format!("RPUSH list {}", value(0)));
        simulation.configure(0, "appendfsync always");
        restart(&simulation, Crash::Kill);
        assert_eq!(simulation.call(0, "LLEN list").to_string(), "1");
        assert_kept(&simulation, 1);
    });
}

/// A rewrite adds the next incremental AOF file to the manifest before it fsyncs the previous one.
/// Some of these kills happen between the two steps.
#[test]
fn loaded_writes_survive_a_kill_at_the_beginning_of_a_rewrite() {
    for effects in 0..20 {
        let simulation = start(effects, "appendonly yes\nappendfsync no");
        for number in 0..8 {
            simulation.call(0, &format!("RPUSH list {}", value(number)));
        }

        simulated::host(0, |host| host.crashes_after = Some((effects, Crash::Kill)));
        _ = simulation.block_on(ask(0, "BGREWRITEAOF"));
        simulation.run_for(ms(50));
        simulated::host(0, |host| host.crashes_after = None);

        simulation.configure(0, "appendfsync always");
        restart(&simulation, Crash::Kill);
        simulation.call(0, &format!("RPUSH list {}", value(8)));
        assert_kept(&simulation, 9);
    }
}

/// Some of these kills happen after the AOF directory is created but before its directory entry is
/// durable.
#[test]
fn a_file_of_redis_6_survives_a_kill_during_its_move() {
    for_each_variant(&Vec::from_iter(0..4), 0..8, |effects, seed| {
        let simulation = Simulation::new(seed);
        simulation.add("appendonly yes\nappendfsync always");
        let command = format!("*3\r\n$5\r\nRPUSH\r\n$4\r\nlist\r\n$2\r\n{}\r\n", value(0));
        simulated::host(0, |host| {
            host.disk.write("/data/appendonly.aof", command.as_bytes());
            host.crashes_after = Some((effects, Crash::Kill));
        });

        simulation.start(0);
        simulation.run_until("the kill", ms(1000), || simulation.has_ended(0));
        simulation.start_and_load(0);

        simulation.call(0, &format!("RPUSH list {}", value(1)));
        assert_kept(&simulation, 2);
    });
}

/// Returns how many bytes of a new 16 MB base file are written back before the final fsync.
fn written_back_by_rewrite(incremental: &str) -> u64 {
    let directives = "appendonly yes\nrdbcompression no\naof-rewrite-incremental-fsync";
    let simulation = start(0, &format!("{directives} {incremental}"));
    simulation.call(0, "DEBUG POPULATE 16 key 1000000");
    simulation.call(0, "BGREWRITEAOF");
    wait_for(&simulation, "aof_rewrite_in_progress", "0");
    simulated::host(0, |host| host.disk.written_back_bytes)
}

#[test]
fn a_new_base_goes_to_the_disk_in_steps() {
    assert!(written_back_by_rewrite("yes") > 8_000_000);
    assert_eq!(written_back_by_rewrite("no"), 0);
}

/// At some of these capacities, the disk has room for the first base but not for the manifest.
#[test]
fn a_node_starts_after_its_first_manifest_has_failed() {
    for capacity in (60..260).step_by(40) {
        for effects in 0..25 {
            let simulation = start(effects, "");

            simulated::host(0, |host| {
                host.disk.capacity = Some(capacity);
                host.crashes_after = Some((effects, Crash::Kill));
            });
            _ = simulation.block_on(ask(0, "CONFIG SET appendonly yes"));
            simulation.run_for(ms(50));
            simulated::host(0, |host| host.crashes_after = None);
            simulated::crash(0, Crash::Kill);
            simulation.run_until("the end of the process", ms(1000), || simulation.has_ended(0));

            simulated::host(0, |host| host.disk.repair());
            simulation.configure(0, "appendonly yes");
            simulation.start_and_load(0);
        }
    }
}

/// Some of these kills happen after the new nodes.conf is renamed into place but before the rename
/// is durable. The next process acts on what it has loaded (it may repeat an election promise, for
/// example), so that state must survive a power loss.
#[test]
fn a_loaded_nodes_conf_survives() {
    for_each_variant(&Vec::from_iter(0..8), 0..6, |effects, seed| {
        let simulation = start(seed, "cluster-enabled yes");

        simulated::host(0, |host| host.crashes_after = Some((effects, Crash::Kill)));
        _ = simulation.block_on(ask(0, "CLUSTER SET-CONFIG-EPOCH 7"));
        let epoch = || simulation.cluster(0, |cluster| cluster.me().config_epoch);
        restart(&simulation, Crash::Kill);
        let loaded = epoch();

        restart(&simulation, Crash::PowerLoss);
        assert_eq!(epoch(), loaded);
    });
}
