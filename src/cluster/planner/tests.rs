//! Tests of the planner on hand-written views. A small model carries out the steps.

use base::limits::SLOTS;
use base::rng::Rng;

use super::*;
use crate::protocol::{Impairment, StallReason};

const MB: u64 = 1 << 20;

fn node(domain: usize, primary: Option<Index>) -> PlannerNode {
    PlannerNode {
        domain,
        primary,
        is_ready: true,
        may_lead: true,
        usage: Some(Usage::default()),
        ..PlannerNode::default()
    }
}

/// Primaries without replicas that share the slots evenly, and `spares` further nodes.
fn cluster(shards: usize, spares: usize, mut bytes: impl FnMut(usize) -> u64) -> ClusterView {
    let mut nodes = vec![node(0, None); shards + spares];
    for slot in 0..SLOTS {
        let used = SlotUse { slot: Slot(slot as u16), bytes: bytes(slot), load: 0 };
        nodes[slot * shards / SLOTS].slots.push(used);
    }
    let shape = Shape::Shards { replicas: 0 };
    let balance = Some(BalanceMode::Requested);
    ClusterView { nodes, policy: Policy { shape, balance, ..Policy::default() }, is_calm: true }
}

/// Performs steps until there are none. Returns the bytes and the slots that have moved.
fn settle(view: &mut ClusterView) -> (u64, Vec<Slot>) {
    let mut bytes = 0;
    let mut moved = Vec::new();
    for _ in 0..500 {
        let steps = plan(view).steps;
        if steps.is_empty() {
            return (bytes, moved);
        }
        for Step { node, action, .. } in steps {
            if let PlanAction::Migrate { slots, .. } = &action {
                bytes += view.nodes[node].bytes_of(slots);
                moved.extend(slots);
            }
            perform(&mut view.nodes, node, action);
        }
    }
    panic!("the steps do not end: {:?}", plan(view).steps);
}

fn perform(nodes: &mut [PlannerNode], node: Index, action: PlanAction<Index>) {
    match action {
        PlanAction::Migrate { target, slots } => {
            let moves = |usage: &mut SlotUse| slots.binary_search(&usage.slot).is_ok();
            let taken: Vec<SlotUse> = nodes[node].slots.extract_if(.., moves).collect();
            assert_eq!(taken.len(), slots.len());
            let arrival = (node, slots.iter().copied().collect());
            nodes[target].usage.as_mut().unwrap().arrivals.push(arrival);
            nodes[target].slots.extend(taken);
            nodes[target].slots.sort_by_key(|usage| usage.slot);
        }
        PlanAction::Replicate { primary } => nodes[node].primary = Some(primary),
        PlanAction::Detach {} => nodes[node].primary = None,
        PlanAction::Failover { .. } => {
            let old = nodes[node].primary;
            for replica in nodes.iter_mut().filter(|other| other.primary == old) {
                replica.primary = Some(node);
            }
            nodes[old.unwrap()].primary = Some(node);
            nodes[node].primary = None;
            nodes[node].slots = std::mem::take(&mut nodes[old.unwrap()].slots);
        }
        other => panic!("{other:?}"),
    }
}

fn sizes(view: &ClusterView) -> Vec<u64> {
    view.nodes.iter().map(|node| node.slots.iter().map(|usage| usage.bytes).sum()).collect()
}

fn ranges(node: &PlannerNode) -> usize {
    node.slots.chunk_by(|a, b| a.slot.0 + 1 == b.slot.0).count()
}

#[test]
fn growing_moves_the_least_bytes_in_few_ranges() {
    let mut rng = Rng::seeded(1);
    let mut view = cluster(3, 2, |_| rng.below(20_000));
    let total: u64 = sizes(&view).iter().sum();
    let (bytes, _) = settle(&mut view);
    assert!(bytes <= total / 5 * 2 + total / 100, "{bytes} of {total}");
    assert!(sizes(&view).iter().all(|size| size.abs_diff(total / 5) <= total / 250));
    assert!(view.nodes.iter().map(ranges).sum::<usize>() <= 8);
}

#[test]
fn shares_follow_maxmemory() {
    let mut view = cluster(2, 0, |_| 1000);
    (view.nodes[0].capacity_bytes, view.nodes[1].capacity_bytes) = (300 * MB, 100 * MB);
    settle(&mut view);
    assert_eq!(view.nodes[1].slots.len(), SLOTS / 4);
}

#[test]
fn an_empty_cluster_evens_out_its_slots() {
    let mut view = cluster(3, 1, |slot| if slot == 7 { 5 * MB } else { 0 });
    settle(&mut view);
    assert!(view.nodes.iter().all(|node| node.slots.len().abs_diff(SLOTS / 4) < 50));
}

#[test]
fn a_huge_key_is_named_and_stays() {
    let mut view = cluster(3, 0, |slot| if slot == 7 { 100 * MB } else { 1000 });
    view.nodes[0].usage.as_mut().unwrap().biggest_key = Some(("\"huge\"".into(), 100 * MB));
    let (_, moved) = settle(&mut view);
    assert!(!moved.contains(&Slot(7)));
    assert!(matches!(&plan(&view).warnings[0], PlanWarning::BigKey(big) if big.key == "\"huge\""));
}

#[test]
fn hot_slots_spread_but_a_hot_key_is_only_named() {
    let mut view = cluster(3, 0, |_| 1000);
    for slot in &mut view.nodes[0].slots[..9] {
        slot.load = 1000;
    }
    settle(&mut view);
    let load = |node: &PlannerNode| node.slots.iter().map(|usage| usage.load).sum::<u64>();
    assert_eq!(view.nodes.iter().map(load).max(), Some(3000));

    let mut view = cluster(3, 0, |_| 1000);
    view.nodes[0].slots[0].load = 9000;
    view.nodes[0].usage.as_mut().unwrap().hottest_key = Some(("\"hot\"".into(), 9000));
    let plan = plan(&view);
    assert!(plan.steps.is_empty());
    assert!(matches!(&plan.warnings[0], PlanWarning::HotKey(hot) if hot.key == "\"hot\""));
}

#[test]
fn slots_do_not_return_at_once() {
    let mut view = cluster(2, 0, |slot| if slot < SLOTS / 2 { 2000 } else { 1000 });
    let arrived: SlotSet = (4000..SLOTS as u16 / 2).map(Slot).collect();
    view.nodes[0].usage.as_mut().unwrap().arrivals.push((1, arrived.clone()));
    let (bytes, moved) = settle(&mut view);
    assert!(bytes > 0 && moved.iter().all(|&slot| !arrived.contains(slot)));
}

#[test]
fn nothing_moves_while_a_node_is_down_or_for_little_gain() {
    let mut view = cluster(3, 0, |slot| if slot < 5000 { 1040 } else { 1000 });
    assert!(!plan(&view).steps.is_empty());
    view.nodes[2].liveness = Liveness::Down;
    assert!(plan(&view).steps.is_empty());
    (view.nodes[2].liveness, view.policy.balance) = (Liveness::Up, Some(BalanceMode::Automatic));
    assert!(plan(&view).steps.is_empty());
}

#[test]
fn leaving_needs_room_and_another_node() {
    let mut view = cluster(2, 0, |_| 1000);
    let footprint = Footprint { lasting_bytes: 8 * MB, evictable_bytes: 0, other_bytes: 3 * MB };
    for node in &mut view.nodes {
        node.capacity_bytes = 20 * MB;
        node.usage.as_mut().unwrap().footprint = footprint;
    }
    view.nodes[0].is_leaving = true;
    assert!(check_leaving(&view).unwrap_err().contains("no room"));
    assert!(plan(&view).steps.is_empty());
    view.nodes[1].capacity_bytes = 40 * MB;
    assert_eq!(check_leaving(&view), Ok(()));
    view.nodes[1].is_leaving = true;
    assert!(check_leaving(&view).is_err());
}

/// The sizes of the slots have a long tail, and most slots may be empty.
#[test]
fn a_balance_of_any_slots_ends_with_few_bytes_moved() {
    let sparsities = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048];
    for (seed, sparsity) in (0..).zip(sparsities.repeat(3)) {
        let mut rng = Rng::seeded(seed);
        let (shards, spares) = (1 + rng.below(5) as usize, rng.below(4) as usize);
        let is_used = |rng: &mut Rng| rng.below(sparsity) == 0;
        let mut view =
            cluster(shards, spares, |_| u64::from(is_used(&mut rng)) * (100 << rng.below(14)));
        let before = sizes(&view);
        let mean = before.iter().sum::<u64>() / before.len() as u64;
        let least: u64 = before.iter().map(|size| size.saturating_sub(mean)).sum();
        let (bytes, _) = settle(&mut view);
        assert!(view.nodes.iter().all(PlannerNode::has_slots), "seed {seed}");
        assert!(bytes <= least + least / 5 + MB, "seed {seed}: {bytes} for {least}");
        let limit = mean + mean / 20 + MB;
        assert!(sizes(&view).iter().all(|&size| size <= limit), "seed {seed}: {:?}", sizes(&view));
    }
}

/// New nodes arrive zone by zone.
#[test]
fn the_nodes_of_each_shard_end_up_apart() {
    for case in 0..12 {
        let (shards, size, more) = (1 + case % 3, 2 + case / 3 % 2, 1 + case / 6);
        let domains: Vec<usize> = (0..shards * size).map(|node| node % size).collect();
        let mut view = cluster(shards, 0, |_| 100);
        view.policy = Policy { shape: Shape::Shards { replicas: size - 1 }, ..Policy::default() };
        let roles = arrange(&domains, &vec![true; domains.len()], view.policy.shape, None);
        for (index, role) in roles.into_iter().enumerate() {
            if index >= shards {
                view.nodes.push(node(0, role.replica_of));
            }
            view.nodes[index].domain = domains[role.node];
        }
        for domain in 0..size {
            view.nodes.extend(vec![node(domain, None); more]);
            settle(&mut view);
        }
        let layout = Layout::new(&view);
        assert_eq!(layout.shards.len(), shards + more, "case {case}");
        for shard in &layout.shards {
            assert!((0..size).all(|domain| layout.count_in(shard, domain) == 1), "case {case}");
        }
        let primaries = &layout.primaries_by_domain()[..size];
        assert!(primaries.iter().max().unwrap() - primaries.iter().min().unwrap() <= 1);
    }
}

#[test]
fn a_spare_is_a_third_node_until_it_is_needed_for_a_shard() {
    let mut view = cluster(1, 2, |_| 100);
    view.policy.shape = Shape::Shards { replicas: 1 };
    let shards = |view: &ClusterView| {
        Vec::from_iter(Layout::new(view).shards.iter().map(|shard| shard.nodes.len()))
    };
    settle(&mut view);
    assert_eq!((shards(&view), plan(&view).warnings.len()), (vec![3], 0));
    view.nodes.push(node(0, None));
    settle(&mut view);
    assert_eq!(shards(&view), [2, 2]);
    assert_eq!(plan(&view).warnings[0], PlanWarning::TooFewVoters {});
}

#[test]
fn a_node_that_leaves_ends_no_other_shard() {
    let mut view = cluster(6, 0, |_| 100);
    (view.policy.shape, view.nodes[2].is_leaving) = (Shape::Shards { replicas: 1 }, true);
    let layout = Layout::new(&view);
    let ending = layout.shards.iter().filter(|shard| shard.is_dissolving);
    assert_eq!(Vec::from_iter(ending.map(|shard| shard.primary())), [2]);
}

#[test]
fn a_shard_that_ends_first_gets_the_replica_that_its_moves_need() {
    let mut view = cluster(2, 1, |_| 100);
    (view.policy.shape, view.policy.acks) = (Shape::Shards { replicas: 1 }, 1);
    view.nodes.push(PlannerNode { is_leaving: true, ..node(0, Some(0)) });
    view.nodes[1].is_leaving = true;
    assert_eq!(plan(&view).steps[0].action, PlanAction::Replicate { primary: 1 });
}

#[test]
fn without_a_spare_a_shard_that_ends_gets_any_node_that_others_can_do_without() {
    let with = |replicas: usize, further: Option<PlannerNode>| {
        let mut view = cluster(2, 0, |_| 100);
        (view.policy.shape, view.policy.acks) = (Shape::Shards { replicas }, 1);
        (view.nodes[1].is_leaving, view.nodes[1].is_ready) = (true, false);
        view.nodes.extend([node(0, Some(0))].into_iter().chain(further));
        plan(&view)
    };
    let leaver = PlannerNode { is_leaving: true, ..node(0, None) };
    for plan in [with(1, Some(leaver)), with(2, Some(node(0, Some(0))))] {
        let actions: Vec<_> = plan.steps.into_iter().map(|step| step.action).collect();
        assert_eq!(actions, [PlanAction::Replicate { primary: 1 }]);
    }
    assert_eq!(with(1, None).warnings[0], PlanWarning::ShortShards { count: 1 });
}

#[test]
fn a_shard_ends_although_another_one_waits_for_its_replica() {
    let mut view = cluster(3, 0, |_| 100);
    (view.policy.shape, view.policy.acks) = (Shape::Shards { replicas: 1 }, 1);
    view.nodes.extend([node(0, Some(0)), node(0, Some(1))]);
    (view.nodes[0].is_leaving, view.nodes[2].is_ready) = (true, false);
    assert!(matches!(plan(&view).steps[0].action, PlanAction::Migrate { target: 1, .. }));
}

#[test]
fn a_full_shard_gets_nothing_beside_one_without_a_limit() {
    let mut view = cluster(3, 0, |_| 1000);
    (view.nodes[0].is_leaving, view.nodes[1].capacity_bytes) = (true, 6 * MB);
    let steps = plan_balance(&view).steps;
    assert!(steps.iter().all(|step| matches!(step.action, PlanAction::Migrate { target: 2, .. })));
}

#[test]
fn a_group_keeps_its_third_node_until_it_has_another() {
    let mut view = cluster(1, 0, |_| 0);
    view.policy.shape = Shape::Group;
    view.nodes.extend([
        node(0, Some(0)),
        PlannerNode { liveness: Liveness::Overdue, ..node(0, Some(0)) },
    ]);
    assert!(plan(&view).steps.is_empty());
    view.nodes.push(node(0, Some(0)));
    assert_eq!(plan(&view).steps[0].action, PlanAction::ForgetReplica { replica: 2 });
}

#[test]
fn a_silent_spare_is_forgotten_only_while_all_owners_are_at_rest() {
    let mut view = cluster(1, 1, |_| 0);
    (view.policy.shape, view.nodes[1].liveness) =
        (Shape::Shards { replicas: 1 }, Liveness::Overdue);
    assert_eq!(plan(&view).steps[0].action, PlanAction::Forget {});
    view.nodes[0].is_busy = true;
    assert!(plan(&view).steps.is_empty());
}

#[test]
fn slots_without_an_owner_are_not_lost_while_a_node_is_silent() {
    let mut view = cluster(2, 0, |_| 0);
    view.nodes[1].slots.clear();
    assert_eq!(plan(&view).lost_slots, SLOTS / 2);
    view.policy.lost_shards = LostShards::ReplaceOverdue;
    view.nodes[1].liveness = Liveness::Down;
    assert_eq!(plan(&view).lost_slots, 0);
}

#[test]
fn a_takeover_needs_a_shard_outside_quorum_mode_whose_nodes_have_loaded() {
    let mut view = cluster(1, 1, |_| 0);
    view.policy.shape = Shape::Group;
    (view.nodes[0].liveness, view.nodes[0].replaced_by) = (Liveness::Overdue, Some(1));
    let replica = PlannerNode { has_data: true, position: Some((1, 7)), ..node(0, Some(0)) };
    let takes_over = |other: PlannerNode| {
        let nodes = [view.nodes.clone(), vec![replica.clone(), other]].concat();
        let steps = plan(&ClusterView { nodes, ..view.clone() }).steps;
        steps.iter().any(|step| step.action == PlanAction::Failover { is_forced: true })
    };
    assert!(takes_over(replica.clone()));
    assert!(!takes_over(PlannerNode { position: None, ..replica.clone() }));
    assert!(!takes_over(PlannerNode { has_members: true, ..replica.clone() }));
}

/// Both nodes of a shard leave, and the nodes that will replace them are not free yet.
#[test]
fn no_shard_gives_up_a_copy_for_nodes_that_leave() {
    let mut view = cluster(3, 2, |_| 0);
    view.policy = Policy { shape: Shape::Shards { replicas: 1 }, ..Policy::default() };
    view.nodes.extend((0..3).map(|primary| node(0, Some(primary))));
    for leaver in [0, 5] {
        view.nodes[leaver].is_leaving = true;
    }
    for spare in [3, 4] {
        view.nodes[spare].is_busy = true;
    }
    let steps = plan(&view).steps;
    assert!(steps.is_empty(), "{steps:?}");
}

#[test]
fn a_zone_whose_loss_would_cause_an_outage_is_reported() {
    let share = |count, total, zone: &str| ZoneShare { count, total, zone: zone.into() };
    // Each word is a shard, and each letter is the zone of a node, beginning with the primary.
    for (shards, acks, expected) in [
        ("abc", 1, None),
        ("aabbc", 1, None),
        ("---", 1, None),
        ("abb", 0, Some(PlanWarning::ShardInZone(share(2, 3, "b")))),
        ("abc bca cac", 1, Some(PlanWarning::ShardInZone(share(2, 3, "c")))),
        ("abc bca cac", 0, None),
        ("ab ba cc", 0, Some(PlanWarning::ShardInZone(share(2, 2, "c")))),
        ("ab ba ab", 0, Some(PlanWarning::PrimariesInZone(share(2, 3, "a")))),
    ] {
        let mut view = cluster(shards.split(' ').count(), 0, |_| 0);
        view.policy.acks = acks;
        for (primary, letters) in shards.split(' ').enumerate() {
            let mut zones = letters.chars().map(|letter| letter.to_string().replace('-', ""));
            view.nodes[primary].zone = zones.next().unwrap();
            view.nodes.extend(zones.map(|zone| PlannerNode { zone, ..node(0, Some(primary)) }));
        }

        let found = plan(&view).warnings.into_iter().find(|warning| {
            matches!(warning, PlanWarning::ShardInZone(_) | PlanWarning::PrimariesInZone(_))
        });
        assert_eq!(found, expected, "{shards}");
    }
}

#[test]
fn no_shard_lends_its_only_replica_for_a_better_placement() {
    let mut view = cluster(3, 0, |_| 0);
    view.policy = Policy { shape: Shape::Shards { replicas: 1 }, ..Policy::default() };
    (0..3).for_each(|primary| view.nodes[primary].domain = primary);
    view.nodes.extend((0..3).map(|primary| node(primary, Some(primary))));
    let crowded = plan(&view);
    assert!(crowded.steps.is_empty() && crowded.warnings[0] == PlanWarning::SharedDomain {});
    view.nodes.push(node(0, None));
    settle(&mut view);
    let is_apart = |node: &PlannerNode| {
        node.primary.is_none_or(|primary| view.nodes[primary].domain != node.domain)
    };
    assert!(view.nodes.iter().all(is_apart) && plan(&view).warnings.is_empty());
}

/// Clients fill a cache of 100 MB, and it evicts what is too much.
fn fill_cache(node: &mut PlannerNode, other_bytes: u64) {
    let evictable_bytes = 100 * MB - other_bytes;
    let bytes_per_slot = evictable_bytes / node.slots.len() as u64;
    node.capacity_bytes = 100 * MB;
    for slot in &mut node.slots {
        slot.bytes = bytes_per_slot;
    }
    let footprint = Footprint { lasting_bytes: 0, evictable_bytes, other_bytes };
    node.usage.as_mut().unwrap().footprint = footprint;
}

#[test]
fn full_caches_share_the_slots_of_a_leaver_in_portions() {
    let (mut view, others) = (cluster(3, 0, |_| 0), [5 * MB, 5 * MB, 12 * MB]);
    (0..3).for_each(|at| fill_cache(&mut view.nodes[at], others[at]));
    assert!(plan(&view).steps.is_empty(), "a balance cannot even out full caches");
    view.nodes[0].is_leaving = true;
    assert_eq!(check_leaving(&view), Ok(()));
    while view.nodes[0].has_slots() {
        let action = plan(&view).steps.remove(0).action;
        let PlanAction::Migrate { slots, .. } = &action else { panic!("{action:?}") };
        assert!(view.nodes[0].bytes_of(slots) <= 10 * MB);
        perform(&mut view.nodes, 0, action);
        (1..3).for_each(|at| fill_cache(&mut view.nodes[at], others[at]));
    }
    assert!(view.nodes[1].slots.len().abs_diff(SLOTS / 2) < SLOTS / 20);
}

/// Three shards of two nodes. The primaries are in the domains 0, 0 and 1, and each replica is in
/// domain 2.
fn unevenly_placed() -> ClusterView {
    let mut view = cluster(3, 0, |_| 0);
    view.policy = Policy { shape: Shape::Shards { replicas: 1 }, ..Policy::default() };
    view.nodes[2].domain = 1;
    view.nodes.extend((0..3).map(|primary| node(2, Some(primary))));
    view
}

#[test]
fn no_primary_moves_to_a_domain_with_a_recent_failure() {
    let mut view = unevenly_placed();
    assert_eq!(plan(&view).steps[0].node, 3);

    view.nodes[3].quarantine = Some(QuarantineCause::Replaced);
    assert_eq!(plan(&view).steps[0].node, 4);

    view.nodes[3].quarantine = Some(QuarantineCause::Failed);
    let waiting = plan(&view);
    assert!(waiting.steps.is_empty() && waiting.obstacle.unwrap().contains("is quarantined"));
}

#[test]
fn a_healthy_spare_replaces_a_replica_with_a_bad_disk() {
    let mut view = unevenly_placed();
    view.nodes[3].health = NodeHealth::Stalled(StallReason::Disk);
    view.nodes[3].has_bad_disk = true;
    view.nodes[3].is_ready = false;
    let slow = NodeHealth::Impaired(Impairment::SlowDisk);
    view.nodes.push(PlannerNode { health: slow, ..node(2, None) });
    assert!(plan(&view).steps.is_empty());

    view.nodes[6].health = NodeHealth::Healthy;
    settle(&mut view);
    let layout = Layout::new(&view);
    assert_eq!(layout.spares, [3]);
    assert!(layout.shards.iter().all(|shard| shard.nodes.len() == 2));
}

#[test]
fn only_nodes_that_may_lead_get_slots_in_a_bootstrap() {
    let domains = [0, 1, 2, 0, 1, 2, 0];
    for mask in 1..1_u32 << domains.len() {
        let may_lead = Vec::from_iter((0..domains.len()).map(|node| mask >> node & 1 == 1));
        let roles = arrange(&domains, &may_lead, Shape::Shards { replicas: 1 }, None);

        let primaries = Vec::from_iter(roles.iter().filter(|role| !role.slots.is_empty()));
        assert!(primaries.iter().all(|role| may_lead[role.node]), "{may_lead:?}");
        assert_eq!(primaries.len(), mask.count_ones().min(3) as usize, "{may_lead:?}");

        let mut nodes = Vec::from_iter(roles.iter().map(|role| role.node));
        nodes.sort_unstable();
        assert!(nodes.into_iter().eq(0..domains.len()), "{may_lead:?}");
    }
}
