//! Primaries fail, and their replicas take over. After each run every slot has one owner, and all
//! copies of a shard are equal. `world` checks each vote when it is sent.

use redis_rust::cluster::{AdminError, FailoverKind, Query, Route};

use redis_rust::keyspace::Slot;

use super::chaos::repair;
use super::reshard::STEPS;
use super::{Formed, KEYED_SLOTS, form, random_conditions};
use crate::checks::own_slots;
use crate::host::End;
use crate::seeds;
use crate::tool::{Fault, Tool};
use crate::world::{NODE_TIMEOUT_MS, Sim};

/// The longest time that a slot may be without a primary if nothing else fails. A ping is due
/// within one node timeout, and counts as lost after another. The election adds a little time.
const OUTAGE_MS_MAX: u64 = 2 * NODE_TIMEOUT_MS + 1000;
/// Interval at which clients try all slots.
const PROBE_MS: u64 = 20;

/// Starts a cluster in which each primary has `replicas` replicas.
fn with_replicas(seed: u64, primaries: usize, replicas: usize) -> Sim {
    with_confirmed_writes(seed, (primaries, replicas), 0)
}

/// Like `with_replicas`. Writes are confirmed only after `confirmed_by` replicas have them.
fn with_confirmed_writes(
    seed: u64,
    (primaries, replicas): (usize, usize),
    confirmed_by: usize,
) -> Sim {
    let mut sim = Sim::new(seed, primaries * (1 + replicas));
    sim.hosts.iter_mut().for_each(|host| host.replicas_to_ack = confirmed_by);
    let primary_of = (0..primaries * replicas).map(|replica| replica % primaries).collect();
    let formed = Formed { replicas: primary_of, ..Formed::evenly(primaries) };
    form(&mut sim, &formed);
    // The slots change their owners in these scenarios.
    sim.promised.clear();
    sim.run_for(1000);
    sim
}

/// Writes a random key of the slots with keys.
fn write_one(sim: &mut Sim) -> bool {
    let slot = KEYED_SLOTS[sim.below(KEYED_SLOTS.len())];
    let number = sim.below(6) as u32;
    sim.write((slot, number))
}

/// Whether any node serves writes to a slot.
fn is_served(sim: &mut Sim, slot: u16) -> bool {
    let query = Query { write: true, ..Query::default() };
    (0..sim.hosts.len()).any(|host| sim.route(host, (slot, 0), query) == Some(Route::Here))
}

/// Runs until all slots with keys are served. Returns the time that this took.
fn outage(sim: &mut Sim) -> u64 {
    let from_ms = sim.now_ms;
    while !KEYED_SLOTS.into_iter().all(|slot| is_served(sim, slot)) {
        sim.run_for(PROBE_MS);
        let outage_ms = sim.now_ms - from_ms;
        assert!(outage_ms <= OUTAGE_MS_MAX, "a slot is not served for {outage_ms} ms");
    }
    sim.now_ms - from_ms
}

/// One or two primaries die, alone or at the same time, with up to three replicas each.
#[test]
fn primaries_die() {
    let outages = std::cell::RefCell::new(Vec::new());
    seeds("primaries_die", 120, |seed| {
        let primaries = 3 + seed as usize % 4;
        let mut sim = with_replicas(seed, primaries, 1 + seed as usize % 3);
        for _ in 0..sim.below(30) {
            write_one(&mut sim);
            sim.run_up_to(5);
        }
        let dead = if primaries >= 5 { 1 + sim.below(2) } else { 1 };
        let how = if sim.one_in(2) { End::Killed } else { End::PowerLost };
        // Clients that write at this moment may lose their last writes.
        let quiet = sim.one_in(2);
        if quiet {
            sim.run_for(200);
        } else {
            sim.written.clear();
        }
        (0..dead).for_each(|host| sim.end(host, how));
        let outage_ms = outage(&mut sim);
        outages.borrow_mut().push(outage_ms);
        (0..dead).for_each(|host| sim.start(host));
        sim.settle(60_000);
        sim.check_keys();
    });
    let mut outages = outages.into_inner();
    outages.sort_unstable();
    if let (Some(median), Some(longest)) = (outages.get(outages.len() / 2), outages.last()) {
        println!("without a primary: median {median} ms, longest {longest} ms");
    }
}

/// A primary loses its latest writes in a power failure. It may start again before other nodes mark
/// it as failed.
#[test]
fn a_primary_returns_without_its_latest_writes() {
    seeds("a_primary_returns_without_its_latest_writes", 40, |seed| {
        let mut sim = with_confirmed_writes(seed, (3, 1 + seed as usize % 2), 1);
        let synced = sim.hosts[0].keys.offset();
        for _ in 0..40 {
            write_one(&mut sim);
            sim.run_up_to(20);
        }
        sim.hosts[0].synced = Some(synced);
        sim.end(0, End::PowerLost);
        sim.run_up_to(2 * NODE_TIMEOUT_MS);
        sim.start(0);
        sim.settle(60_000);
        sim.check_keys();
    });
}

/// All nodes of a shard lose writes in a power failure, except for one node. That node is suspended
/// for some time, or restarts with all its data.
#[test]
fn one_holder_keeps_confirmed_writes() {
    seeds("one_holder_keeps_confirmed_writes", 27, |seed| {
        let replicas = 1 + seed as usize % 3;
        let mut sim = with_confirmed_writes(seed, (3, replicas), 1 + seed as usize / 3 % replicas);
        let write = |sim: &mut Sim, pause_ms| {
            for _ in 0..40 {
                write_one(sim);
                sim.run_up_to(pause_ms);
            }
        };
        write(&mut sim, 5);
        sim.run_for(200);
        let holder = 3 * sim.below(1 + replicas);
        let shard = (0..=replicas).map(|member| 3 * member);
        for host in shard.clone().filter(|&host| host != holder) {
            let kept = sim.below(2) * sim.below(sim.hosts[host].keys.offset());
            sim.hosts[host].synced = Some(kept);
            sim.end(host, End::PowerLost);
        }
        match sim.one_in(2) {
            true => sim.pause(holder),
            false => sim.end(holder, End::Killed),
        }
        for host in shard {
            if sim.hosts[host].cluster.is_none() && !sim.one_in(4) {
                sim.hosts[host].loads_until_ms = sim.now_ms + sim.rng.below(2 * NODE_TIMEOUT_MS);
                sim.start(host);
            }
        }
        write(&mut sim, NODE_TIMEOUT_MS / 5);
        calm_down(&mut sim);
        write(&mut sim, NODE_TIMEOUT_MS / 20);
        sim.settle(60_000);
        sim.check_keys();
    });
}

/// A replica takes over, and then loses a part of its data. Only the former primary has all writes.
#[test]
fn a_successor_that_has_lost_writes_waits() {
    seeds("a_successor_that_has_lost_writes_waits", 5, |seed| {
        let mut sim = with_confirmed_writes(seed, (3, 1), 1);
        while sim.hosts[3].keys.offset() < 3 {
            write_one(&mut sim);
            sim.run_up_to(5);
        }
        sim.end(0, End::Killed);
        sim.run_for(10 * NODE_TIMEOUT_MS);
        assert!(sim.cluster(3).me().is_primary());
        sim.hosts[3].synced = Some(1);
        sim.end(3, End::PowerLost);
        for host in [3, 0] {
            sim.start(host);
            sim.run_for(3 * NODE_TIMEOUT_MS);
            assert!(sim.cluster(3).is_recovering(), "host 3 serves without all writes");
        }
        let asked = sim.ask(0, |node, env| node.failover(FailoverKind::Force, env));
        assert_eq!(asked, Some(Ok(())));
        sim.run_for(3 * NODE_TIMEOUT_MS);
        sim.settle(60_000);
        sim.check_keys();
    });
}

/// Replicas take over from working primaries while clients write. No write is lost.
#[test]
fn primaries_hand_over() {
    seeds("primaries_hand_over", 30, |seed| {
        let mut sim = with_replicas(seed, 3, 1 + seed as usize % 2);
        for _ in 0..4 {
            let replicas: Vec<usize> = sim.running();
            let replica = replicas.into_iter().find(|&host| sim.cluster(host).me().is_replica());
            let replica = replica.expect("there are replicas");
            let asked = sim.ask(replica, |node, env| node.failover(FailoverKind::Plain, env));
            assert_eq!(asked, Some(Ok(())));
            for _ in 0..100 {
                write_one(&mut sim);
                sim.run_up_to(10);
            }
            assert!(sim.cluster(replica).me().is_primary(), "host {replica} did not take over");
            // Wait until the primaries may vote for another replica of the same primary.
            sim.run_for(3 * NODE_TIMEOUT_MS);
        }
        sim.settle(60_000);
        sim.check_keys();
    });
}

/// Injects random faults while clients write, and then waits until the cluster has recovered.
fn write_during_faults(sim: &mut Sim) {
    for _ in 0..5 + sim.below(20) {
        random_fault(sim);
        for _ in 0..sim.below(20) {
            write_one(sim);
            sim.run_up_to(NODE_TIMEOUT_MS / 10);
        }
    }
    calm_down(sim);
    sim.settle(120_000);
    // A replica that has agreed to an election follows its old primary again when the election has
    // ended.
    sim.run_for(20_000);
}

/// Random faults occur while clients write.
#[test]
fn failover_chaos() {
    seeds("failover_chaos", 60, |seed| {
        let mut sim = with_replicas(seed, 3 + seed as usize % 3, 1 + seed as usize % 2);
        write_during_faults(&mut sim);
        // Without min-replicas-to-ack, a failover may lose the latest writes.
        sim.written.clear();
        (0..20).for_each(|_| {
            write_one(&mut sim);
        });
        sim.run_for(1000);
        sim.check_keys();
    });
}

/// Random faults occur while clients write. A confirmed write is never lost.
#[test]
fn failover_keeps_confirmed_writes() {
    seeds("failover_keeps_confirmed_writes", 60, |seed| {
        let replicas = 1 + seed as usize % 3;
        let mut sim = with_confirmed_writes(seed, (3, replicas), 1 + seed as usize / 3 % replicas);
        write_during_faults(&mut sim);
        sim.check_keys();
    });
}

/// The host that owns a slot.
fn owner(sim: &Sim, slot: u16) -> usize {
    let owns = |&host: &usize| own_slots(sim.cluster(host)).contains(Slot(slot));
    sim.running().into_iter().find(owns).expect("the slot has an owner")
}

/// A slot moves while clients write. Its source or its target dies, and the replica takes over. The
/// clients see every confirmed write, even for keys that have moved. Later the move is completed.
#[test]
fn slots_move_during_failovers() {
    seeds("slots_move_during_failovers", 2 * STEPS as u64, |seed| {
        let mut sim = with_confirmed_writes(seed, (3, 1), 1);
        let slot = KEYED_SLOTS[sim.below(KEYED_SLOTS.len())];
        let from = owner(&sim, slot);
        let to = (from + 1 + sim.below(2)) % 3;
        let victim = if seed.is_multiple_of(2) { from } else { to };
        let step = seed as usize / 2 % STEPS;
        let victims = [Some(victim), None];
        let fault = Fault { step, victims, how: End::Killed, tool: false, within: None };
        let outcome = Tool::new(&mut sim, Some(fault), true).move_slot(slot, from, to);
        sim.trace(|| format!("the tool: {outcome:?}"));
        // The replica of the dead node may become the owner of the slot. So the test forgets the
        // confirmed owners.
        sim.promised.clear();
        for _ in 0..200 {
            let key = (slot, sim.below(6) as u32);
            if let Some(host) = sim.find(key) {
                let (seen, confirmed) = (sim.hosts[host].keys.get(key), sim.written.get(&key));
                assert!(seen.as_ref() >= confirmed, "{key:?} is {seen:?}, not {confirmed:?}");
            }
            write_one(&mut sim);
            sim.run_up_to(NODE_TIMEOUT_MS / 20);
        }
        calm_down(&mut sim);
        sim.settle(60_000);
        let from = owner(&sim, slot);
        let others = sim.running().into_iter().filter(|&host| host != from);
        let mut others = others.filter(|&host| sim.cluster(host).me().is_primary());
        let has_keys = |host: &usize| sim.hosts[*host].keys.count(slot) > 0;
        if let Some(to) = others.find(has_keys) {
            let mut tool = Tool::new(&mut sim, None, false);
            tool.replaces = true;
            tool.move_slot(slot, from, to).unwrap();
        }
        repair(&mut sim, slot);
        sim.run_for(1000);
        sim.check_keys();
    });
}

fn random_fault(sim: &mut Sim) {
    let hosts = sim.hosts.len();
    let (host, other) = (sim.below(hosts), sim.below(hosts));
    let how = if sim.one_in(2) { End::Killed } else { End::PowerLost };
    match sim.below(9) {
        0 => sim.end(host, how),
        1 => sim.hosts[host].ends_after = Some((sim.below(5), how)),
        2 | 3 => {
            let ended = sim.hosts.iter().position(|host| host.cluster.is_none());
            ended.into_iter().for_each(|host| sim.start(host));
        }
        4 => {
            let one_way = sim.one_in(2);
            sim.partition(&[host], &[other], one_way);
        }
        5 => sim.heal(),
        6 if sim.hosts[host].runs() => sim.pause(host),
        7 => {
            let paused = sim.hosts.iter().position(|host| host.paused);
            paused.into_iter().for_each(|host| sim.resume(host));
        }
        _ => {
            let conditions = random_conditions(sim);
            sim.net.conditions = conditions;
            // A forced failover may lose writes.
            let forced = sim.hosts[host].replicas_to_ack == 0 && sim.one_in(2);
            let kind = if forced { FailoverKind::Force } else { FailoverKind::Plain };
            let _: Option<Result<(), AdminError>> =
                sim.ask(host, |node, env| node.failover(kind, env));
        }
    }
}

fn calm_down(sim: &mut Sim) {
    sim.heal();
    sim.net.conditions = Default::default();
    for host in 0..sim.hosts.len() {
        sim.hosts[host].ends_after = None;
        if sim.hosts[host].paused {
            sim.resume(host);
        }
        if sim.hosts[host].cluster.is_none() {
            sim.start(host);
        }
    }
}
