//! Keeps the nodes of a shard in different failure domains, and spreads the primaries evenly over
//! all domains. Each step lowers a count that no other step raises, so the process terminates.
//!
//! A *failure domain* is a zone or host whose nodes may fail together. The two counts are the pairs
//! of nodes that share both a shard and a domain, and the imbalance of primaries between domains. A
//! *spare* is a primary with neither slots nor replicas.
//!
//! Placement never outranks availability. It waits while any node of a shard is unhealthy, and
//! moves no primary to a domain in which a node has recently failed.

use std::collections::{BTreeMap, VecDeque};

use base::sort::{CollectByInserting, CompactSort};
use consensus::shard::VOTERS_MIN;

use super::layout::{Layout, Shard};
use super::members::{add_replica, free_spares};
use super::{Index, Plan, PlanAction, PlanWarning, ZoneShare};
use crate::protocol::QuarantineCause;

const APART: &str = "the nodes of a shard should lie apart";

/// Plans at most one step, and only while all nodes are up and nothing else is changing.
pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    let used = (0..layout.view.nodes.len()).filter(|&node| !layout.is_unusable_spare(node));
    let mut nodes = used.map(|node| &layout[node]);
    let is_quiet = nodes.clone().all(|node| node.is_healthy() && !node.is_busy && !node.is_leaving);
    let is_full = |shard: &Shard| shard.nodes.len() == layout.size;
    if layout.is_manual() || !is_quiet || !layout.view.is_calm {
        return;
    }

    if layout.shards.iter().all(is_full) {
        // The lending shard is short of a node for a while, and must still be able to commit and
        // have a second copy.
        let can_lend = |shard: &Shard| {
            !layout.has_slots(shard) || layout.size > layout.view.policy.acks.max(1) + 1
        };
        let better = better_spare(layout).or_else(|| better_replica(layout, can_lend));
        if let Some((replica, primary)) = better {
            return add_replica(layout, replica, primary, APART, plan);
        }
        if !layout.shards.iter().all(can_lend) && better_replica(layout, |_| true).is_some() {
            plan.warnings.push(PlanWarning::SharedDomain {});
        }
    }

    if nodes.all(|node| node.is_ready) {
        spread_primaries(layout, plan);
    }
}

/// Names a zone whose loss would cause an outage. No step may be able to change that, for example
/// after a drain has left all pods on two machines. Nodes without an `availability-zone` do not
/// count, so that a test cluster on one host stays free of warnings.
pub(super) fn zone_warning(layout: &Layout<'_>) -> Option<PlanWarning> {
    let shards = Vec::from_iter(layout.shards.iter().filter(|shard| layout.has_slots(shard)));
    // With too few primaries for an election, the nodes of each shard vote instead.
    let primaries_vote = shards.len() >= VOTERS_MIN;
    let needs_majority = layout.view.policy.acks > 0 || !primaries_vote;

    for shard in &shards {
        let total = shard.nodes.len();
        if let Some((zone, count)) = fullest_zone(layout, shard.nodes.iter().copied())
            && (count == total || (needs_majority && 2 * count >= total))
        {
            return Some(PlanWarning::ShardInZone(ZoneShare { count, total, zone: zone.into() }));
        }
    }

    let total = shards.len();
    let (zone, count) = fullest_zone(layout, shards.iter().map(|shard| shard.primary()))?;
    if needs_majority || 2 * count < total {
        return None;
    }
    Some(PlanWarning::PrimariesInZone(ZoneShare { count, total, zone: zone.into() }))
}

/// The zone with the most of `nodes`, and their number, if any two of them share a zone.
fn fullest_zone<'a>(
    layout: &Layout<'a>,
    nodes: impl Iterator<Item = Index>,
) -> Option<(&'a str, usize)> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(layout.view.nodes[node].zone.as_str()).or_insert(0) += 1;
    }

    counts.retain(|zone, count| !zone.is_empty() && *count > 1);
    counts.into_iter().max_by_key(|&(_, count)| count)
}

/// By how much the number of same-domain pairs in `shard` drops if a node in `domain` replaces
/// `old`.
fn gain(layout: &Layout<'_>, shard: &Shard, old: Index, domain: usize) -> i64 {
    let count = |domain| layout.count_in(shard, domain) as i64;
    if layout[old].domain == domain { 0 } else { count(layout[old].domain) - 1 - count(domain) }
}

/// One representative shard for each combination of domains, since such shards are interchangeable.
fn distinct<'a>(layout: &'a Layout<'_>) -> Vec<&'a Shard> {
    let key = |shard: &Shard| {
        let mut domains: Vec<usize> = shard.nodes.iter().map(|&node| layout[node].domain).collect();
        domains[1..].sort_unstable();
        (layout.has_slots(shard), domains)
    };
    let shards: BTreeMap<_, &Shard> =
        layout.lasting().map(|shard| (key(shard), shard)).collect_by_inserting();
    shards.into_values().collect()
}

/// Whether two nodes of `shard` are in the same failure domain.
fn is_crowded(layout: &Layout<'_>, shard: &Shard) -> bool {
    shard.replicas().any(|node| layout.count_in(shard, layout[node].domain) > 1)
}

/// Finds a spare that would improve a shard's spread, and returns it with that shard's primary. The
/// shard then has one replica too many, and releases the worst.
fn better_spare(layout: &Layout<'_>) -> Option<(Index, Index)> {
    let mut spares = free_spares(layout);
    spares.retain(|&spare| layout[spare].quarantine.is_none());
    distinct(layout).into_iter().filter(|shard| is_crowded(layout, shard)).find_map(|shard| {
        let improves = |&&spare: &&Index| {
            shard.replicas().any(|old| gain(layout, shard, old, layout[spare].domain) > 0)
        };
        spares.iter().find(improves).map(|&spare| (spare, shard.primary()))
    })
}

/// Finds a swap of replicas that improves the spread, and returns its first half: a replica, and
/// the primary of its new shard.
fn better_replica(
    layout: &Layout<'_>,
    can_lend: impl Fn(&Shard) -> bool,
) -> Option<(Index, Index)> {
    let shards = distinct(layout);
    let exchange = |from: &Shard, to: &Shard| {
        let improves = |&moved: &Index| {
            let others_work = from.nodes.iter().all(|&node| node == moved || layout[node].is_ready);
            let total = |back: Index| {
                gain(layout, to, back, layout[moved].domain)
                    + gain(layout, from, moved, layout[back].domain)
            };
            others_work
                && layout[moved].quarantine.is_none()
                && to.replicas().any(|back| total(back) > 0)
        };
        if !can_lend(from) {
            return None;
        }
        let moved = from.replicas().find(improves)?;
        Some((moved, to.primary()))
    };
    if !shards.iter().any(|shard| can_lend(shard)) {
        return None;
    }

    // A swap only helps if one shard has at least two more nodes in some domain than the other.
    let mut emptier: BTreeMap<(usize, usize), Vec<&Shard>> = BTreeMap::new();
    let mut replicas =
        shards.iter().flat_map(|&shard| shard.replicas().map(move |node| (shard, node)));
    replicas.find_map(|(crowded, node)| {
        let domain = layout[node].domain;
        let count_max = layout.count_in(crowded, domain).checked_sub(2)?;
        let partners = emptier.entry((domain, count_max)).or_insert_with(|| {
            shards
                .iter()
                .copied()
                .filter(|shard| layout.count_in(shard, domain) <= count_max)
                .collect()
        });
        partners
            .iter()
            .find_map(|other| exchange(crowded, other).or_else(|| exchange(other, crowded)))
    })
}

/// Plans a failover that evens out the primaries, or reports the quarantine that prevents it.
fn spread_primaries(layout: &Layout<'_>, plan: &mut Plan) {
    // What has hit one node may also hit the others in its domain.
    let nodes = &layout.view.nodes;
    let mut failed_in = vec![None; nodes.len()];
    for (index, node) in nodes.iter().enumerate() {
        if node.quarantine == Some(QuarantineCause::Failed) && !layout.spares.contains(&index) {
            failed_in[node.domain] = Some(index);
        }
    }
    let quarantined = |node: Index| match layout[node].quarantine {
        Some(_) => Some(node),
        None => failed_in[layout[node].domain],
    };

    if let Some(node) = better_primary(layout, |node| quarantined(node).is_none()) {
        let name = &layout[node].name;
        let reason = format!("{name} takes over, because primaries should lie apart.");
        plan.add(node, PlanAction::Failover { is_forced: false }, reason);
    } else if let Some(node) = better_primary(layout, |_| true).and_then(quarantined) {
        let name = &layout[node].name;
        plan.wait(format!("{name} is quarantined after a recent failure or failover"));
    }
}

/// Searches for a chain of failovers from a domain with many primaries to one with at least two
/// fewer, and returns the successor in the last of them. The next plan then finds a shorter chain.
fn better_primary(layout: &Layout<'_>, is_trusted: impl Fn(Index) -> bool) -> Option<Index> {
    let counts = layout.primaries_by_domain();
    // For each domain, the replicas that could take over from a primary in that domain.
    let mut successors: Vec<Vec<Index>> = vec![Vec::new(); counts.len()];
    for shard in layout.lasting().filter(|shard| layout.has_slots(shard)) {
        let able = shard.replicas().filter(|&node| layout[node].may_lead && is_trusted(node));
        successors[layout[shard.primary()].domain].extend(able);
    }

    // Search breadth-first over the domains, starting with those that have the most primaries.
    let mut starts: Vec<usize> = (0..counts.len()).filter(|&domain| counts[domain] > 1).collect();
    starts.compact_sort_by_key(|&domain| std::cmp::Reverse(counts[domain]));
    let mut is_seen = vec![false; counts.len()];
    for start in starts {
        let mut queue = VecDeque::from([start]);
        while let Some(domain) = queue.pop_front() {
            if std::mem::replace(&mut is_seen[domain], true) {
                continue;
            }
            let is_end = |&&node: &&Index| counts[layout[node].domain] + 2 <= counts[start];
            if let Some(&node) = successors[domain].iter().find(is_end) {
                return Some(node);
            }
            queue.extend(successors[domain].iter().map(|&node| layout[node].domain));
        }
    }
    None
}
