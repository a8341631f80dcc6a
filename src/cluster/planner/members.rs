//! Decides which nodes belong to which shard. A shard gains a new node before it gives up an old
//! one, and gives up one at a time, so it never has fewer copies of its data than before.
//!
//! A *spare* is a primary with neither slots nor replicas, and an *orphan* is a replica of a
//! forgotten node. A node *stays* if it is neither leaving (CLUSTER LEAVE) nor permanently down. To
//! *dissolve* a shard is to move its slots away and turn its nodes into spares.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::sort::CompactSort;
use consensus::shard::VOTERS_MIN;

use super::layout::{Layout, Shard};
use super::{Index, Plan, PlanAction, PlanWarning, Shape, bootstrap};
use crate::protocol::DiskHealth;

/// Adds the steps that change roles. Existing shards are filled and trimmed first; new shards are
/// only formed once the plan has nothing else to do.
pub(super) fn plan(layout: &Layout<'_>, plan: &mut Plan) {
    let mut spares = free_spares(layout);
    if !layout.is_manual() {
        fill_shards(layout, &mut spares, plan);
        replace_bad_disks(layout, &mut spares, plan);
    }

    let mut has_failover = false;
    for shard in &layout.shards {
        if shard.is_dissolving {
            dissolve(layout, shard, plan);
        } else if !layout[shard.primary()].is_leaving {
            release_replica(layout, shard, plan);
        } else if !has_failover {
            // Two elections at once can split the votes.
            has_failover = hand_over(layout, shard, plan);
        }
    }

    for &spare in &layout.spares {
        let node = &layout[spare];
        // An orphan may have the last copy of slots whose owner the planner has never known.
        if node.is_orphan && (node.is_leaving || !layout.is_manual()) && layout.has_all_slots() {
            let reason =
                format!("{} becomes a spare, because its primary is forgotten.", node.name);
            plan.add(spare, PlanAction::Detach {}, reason);
        } else if node.is_leaving && node.is_up() && !node.is_busy && !node.has_data {
            dismiss(layout, spare, plan);
        } else if node.is_leaving {
            plan.wait(format!("{} removes its keys", node.name));
        }
    }

    if plan.steps.is_empty() && !layout.is_manual() {
        form_shards(layout, &spares, plan);
        lend_replica(layout, plan);
    }
    if plan.steps.is_empty() && matches!(layout.view.policy.shape, Shape::Shards { .. }) {
        warn_of_short_shards(layout, plan);
    }
}

/// Forgets a leaving spare, unless it can help to drain another shard. The nodes that stay may all
/// be needed where they are.
fn dismiss(layout: &Layout<'_>, spare: Index, plan: &mut Plan) {
    match layout.unable_to_end().next() {
        Some(shard) if !layout.is_manual() => {
            let why = "that shard needs a replica to give its slots away";
            add_replica(layout, spare, shard.primary(), why, plan);
        }
        _ => plan.add(spare, PlanAction::Forget {}, format!("{} has left.", layout[spare].name)),
    }
}

/// Warns about shards that lack a replica, or are too small to fail over by themselves.
fn warn_of_short_shards(layout: &Layout<'_>, plan: &mut Plan) {
    let is_short = |shard: &&Shard| {
        layout.has_slots(shard)
            && shard.nodes.iter().filter(|&&node| !layout[node].is_gone()).count() < layout.size
    };
    let count = layout.lasting().filter(is_short).chain(layout.unable_to_end()).count();
    if count > 0 {
        plan.warnings.push(PlanWarning::ShortShards { count });
    }

    let is_pair = |shard: &Shard| layout.staying_in(shard).count() == 2;
    if layout.shards.len() < VOTERS_MIN && layout.view.is_calm && layout.lasting().any(is_pair) {
        plan.warnings.push(PlanWarning::TooFewVoters {});
    }
}

/// Returns an error message if too few nodes would stay.
pub(super) fn check_remaining_nodes(layout: &Layout<'_>) -> Result<(), String> {
    let staying = layout.staying;
    let needed = layout.view.policy.acks + 1;
    let mut with_slots = layout.shards.iter().filter(|shard| layout.has_slots(shard));
    if staying < needed {
        Err(format!("A shard needs {needed} nodes, and only {staying} would stay."))
    } else if with_slots.all(|shard| shard.is_dissolving) {
        Err("No shard would stay.".into())
    } else {
        Ok(())
    }
}

/// The healthy spares that can become replicas. A node that came back with an empty volume is
/// reserved for its former shard until that shard has a primary again.
pub(super) fn free_spares(layout: &Layout<'_>) -> Vec<Index> {
    let headless = layout.shards.iter().filter(|shard| layout.has_slots(shard));
    let headless = headless.filter(|shard| !layout[shard.primary()].is_up());
    let awaited: BTreeSet<Index> = headless
        .flat_map(|shard| &shard.nodes)
        .filter_map(|&node| layout[node].replaced_by)
        .collect();

    let is_free = |&index: &Index| {
        let node = &layout[index];
        let is_blank = !node.has_data && !node.is_busy && !node.is_orphan;
        node.is_healthy() && node.stays() && is_blank && !awaited.contains(&index)
    };
    layout.spares.iter().copied().filter(is_free).collect()
}

/// Adds a step that makes `replica` follow `primary`. `why` completes the step's description.
pub(super) fn add_replica(
    layout: &Layout<'_>,
    replica: Index,
    primary: Index,
    why: &str,
    plan: &mut Plan,
) {
    let name = &layout[replica].name;
    let primary_name = &layout[primary].name;
    let reason = format!("{name} becomes a replica of {primary_name}, because {why}.");
    plan.add(replica, PlanAction::Replicate { primary }, reason);
}

/// Assigns spares to the shards that are short of nodes, round-robin, starting with those that have
/// slots.
fn fill_shards(layout: &Layout<'_>, spares: &mut Vec<Index>, plan: &mut Plan) {
    let size = layout.size_max();
    // One entry per missing node: whether the shard has no slots, its node count before this
    // vacancy is filled, and the shard. The first two are the sort key.
    let mut vacancies: Vec<(bool, usize, &Shard)> = Vec::new();
    // A shard that is being dissolved must still commit its moves. Its nodes become spares
    // afterwards.
    for shard in layout.unable_to_end() {
        vacancies.extend(std::iter::repeat_n((false, 0, shard), layout.missing_to_commit(shard)));
    }
    for shard in layout.lasting() {
        let counts = layout.staying_in(shard).count()..size;
        vacancies.extend(counts.map(|count| (!layout.has_slots(shard), count, shard)));
    }
    vacancies.compact_sort_by_key(|&(is_empty, count, _)| (is_empty, count));

    // The free spares in each failure domain, and the domains of the spares given to each shard.
    let mut free: BTreeMap<usize, BTreeSet<Index>> = BTreeMap::new();
    for &spare in spares.iter() {
        free.entry(layout[spare].domain).or_default().insert(spare);
    }
    let mut added: BTreeMap<Index, Vec<usize>> = BTreeMap::new();

    for (.., shard) in vacancies {
        let primary = shard.primary();
        let added = added.entry(primary).or_default();
        let cost = |&spare: &Index| {
            let domain = layout[spare].domain;
            layout.count_in(shard, domain) + added.iter().filter(|&&other| other == domain).count()
        };
        let is_free = |spare: &Index| {
            free.get(&layout[*spare].domain).is_some_and(|spares| spares.contains(spare))
        };
        // A node that came back with an empty volume is preferred for its former shard.
        let returned =
            shard.nodes.iter().filter_map(|&old| layout[old].replaced_by).filter(is_free);
        // Take one spare from each of `size` domains. If any domain is new to the shard, one of
        // these is.
        let firsts = free.values().filter_map(|spares| spares.first().copied()).take(size);
        let Some(spare) = returned.min_by_key(cost).or_else(|| firsts.min_by_key(cost)) else {
            break;
        };

        let domain = layout[spare].domain;
        if free.get_mut(&domain).is_some_and(|spares| spares.remove(&spare) && spares.is_empty()) {
            free.remove(&domain);
        }
        added.push(domain);
        let why = if size > layout.size {
            "a third node lets it fail over"
        } else {
            "the shard lacks one"
        };
        add_replica(layout, spare, primary, why, plan);
    }
    spares.retain(|spare| {
        free.get(&layout[*spare].domain).is_some_and(|spares| spares.contains(spare))
    });
}

/// Adds a spare to each shard in which a replica has a bad disk. Once the spare is in sync, the
/// shard has one node too many, and releases that replica.
fn replace_bad_disks(layout: &Layout<'_>, spares: &mut Vec<Index>, plan: &mut Plan) {
    let size = layout.size_max();
    for shard in layout.lasting().filter(|shard| layout.staying_in(shard).count() == size) {
        // If the primary has the problem too, it may lie in the data or the load.
        let primary = shard.primary();
        let is_bad = |&node: &Index| layout[node].is_up() && layout[node].has_bad_disk;
        let bad = shard.replicas().find(is_bad);
        let (Some(bad), DiskHealth::Ok) = (bad, layout[primary].health.disk()) else { continue };

        let neighbors = |&spare: &Index| {
            let domain = layout[spare].domain;
            layout.count_in(shard, domain).saturating_sub(usize::from(layout[bad].domain == domain))
        };
        let trusted = spares.iter().copied().filter(|&spare| layout[spare].quarantine.is_none());
        let Some(spare) = trusted.min_by_key(neighbors) else { return };

        spares.retain(|&other| other != spare);
        let why = format!("the disk of {} fails or is slow", layout[bad].name);
        add_replica(layout, spare, primary, &why, plan);
    }
}

/// Forms new shards from the spares. If shards have no replicas, a spare already is one.
fn form_shards(layout: &Layout<'_>, spares: &[Index], plan: &mut Plan) {
    let missing = layout.wanted_shards.saturating_sub(layout.shards.len());
    let count = missing.min(spares.len() / layout.size);
    if count == 0 || layout.size == 1 {
        return;
    }
    if !layout.view.is_calm {
        return plan.wait("nodes are joining or failing".into());
    }

    let domains: Vec<usize> = spares.iter().map(|&spare| layout[spare].domain).collect();
    let may_lead: Vec<bool> = spares.iter().map(|&spare| layout[spare].may_lead).collect();
    let groups = bootstrap::group(&domains, count, layout.size, layout.primaries_by_domain());
    for group in bootstrap::choose_primaries(groups, &domains, &may_lead) {
        for &replica in &group[1..] {
            let why = "the spare nodes are enough for a new shard";
            add_replica(layout, spares[replica], spares[group[0]], why, plan);
        }
    }
}

/// When there are no spares, moves a replica to the smallest shard from one that has at least two
/// more nodes. A leaving node still has its copy, so it is not compensated for.
fn lend_replica(layout: &Layout<'_>, plan: &mut Plan) {
    let count = |shard: &&Shard| layout.staying_in(shard).count();
    let copies =
        |shard: &&Shard| shard.nodes.iter().filter(|&&index| !layout[index].is_gone()).count();
    let shards = layout.lasting().filter(|shard| layout.has_slots(shard));
    let all_work = |shard: &&Shard| shard.nodes.iter().all(|&node| layout[node].is_up());
    let poorest = layout.unable_to_end().chain(shards.clone()).min_by_key(copies);
    let (Some(poor), Some(rich)) = (poorest, shards.filter(all_work).max_by_key(count)) else {
        return;
    };

    let can_spare = count(&rich) >= copies(&poor) + 2 && count(&rich) > layout.view.policy.acks + 1;
    let others_work =
        |&index: &Index| rich.nodes.iter().all(|&node| node == index || layout[node].works());
    let is_useful = |&index: &Index| layout[index].stays() && !layout[index].has_bad_disk;
    let replicas = rich.replicas().filter(is_useful).filter(others_work);
    let replica = replicas.min_by_key(|&index| layout.count_in(poor, layout[index].domain));
    if let Some(replica) = replica
        && can_spare
        && copies(&poor) < layout.size
    {
        add_replica(layout, replica, poor.primary(), "that shard has far fewer", plan);
    }
}

/// Turns the nodes of a shard into spares once it has given all its slots away.
fn dissolve(layout: &Layout<'_>, shard: &Shard, plan: &mut Plan) {
    let primary = &layout[shard.primary()];
    if primary.has_slots() || primary.is_busy || !(primary.is_up() || primary.is_gone()) {
        return;
    }
    for &node in shard.nodes.iter().filter(|&&node| layout[node].is_up()) {
        let reason = format!("{} becomes a spare, because its shard ends.", layout[node].name);
        plan.add(node, PlanAction::Detach {}, reason);
    }
}

/// Detaches a replica that is leaving, or that the shard does not need.
fn release_replica(layout: &Layout<'_>, shard: &Shard, plan: &mut Plan) {
    let replicas = shard.replicas().filter(|&node| layout[node].is_up());
    let (node, why) = match replicas.clone().find(|&node| layout[node].is_leaving) {
        Some(leaver) => (Some(leaver), "it leaves"),
        None if layout.is_manual() || layout.staying_in(shard).count() <= layout.size_max() => {
            return;
        }
        None => (most_needless(layout, shard), "the shard has more replicas than it needs"),
    };

    let Some(node) = node else { return };
    let name = &layout[node].name;
    if layout[shard.primary()].is_up() && layout.is_complete_without(shard, Some(node)) {
        plan.add(node, PlanAction::Detach {}, format!("{name} becomes a spare, because {why}."));
    } else {
        plan.wait(format!("the shard of {name} needs another replica in sync"));
    }
}

/// The replica to give up: one with a bad disk, or else the one whose failure domain is most common
/// in this shard, and rarest in a shard that is short of nodes.
fn most_needless(layout: &Layout<'_>, shard: &Shard) -> Option<Index> {
    // `short` holds the shards that could use the released replica.
    let short: Vec<&Shard> =
        layout.lasting().filter(|shard| layout.staying_in(shard).count() < layout.size).collect();
    shard.replicas().filter(|&node| layout[node].is_up()).max_by_key(|&node| {
        let domain = layout[node].domain;
        let elsewhere = short.iter().map(|other| layout.count_in(other, domain)).min();
        let spares = layout.spares.iter().filter(|&&spare| layout[spare].domain == domain).count();
        let is_awaited = layout.shards.len() < layout.wanted_shards;
        let elsewhere = elsewhere.unwrap_or(if is_awaited { spares } else { 0 });
        (layout[node].has_bad_disk, layout.count_in(shard, domain) as i64 - elsewhere as i64)
    })
}

/// Replaces a primary that is leaving. Returns whether a failover is in progress.
fn hand_over(layout: &Layout<'_>, shard: &Shard, plan: &mut Plan) -> bool {
    let primary = &layout[shard.primary()];
    if shard.nodes.iter().any(|&node| layout[node].is_busy) {
        return true;
    }

    let primaries = layout.primaries_by_domain();
    let able =
        layout.staying_in(shard).filter(|&node| layout[node].works() && layout[node].may_lead);
    let best = able.max_by_key(|&index| {
        let node = &layout[index];
        let is_trusted = node.quarantine.is_none();
        (node.is_healthy(), is_trusted, Reverse(primaries[node.domain]), node.position)
    });
    match best {
        Some(best) if layout.is_complete_without(shard, None) => {
            let reason =
                format!("{} takes over, because {} leaves.", layout[best].name, primary.name);
            plan.add(best, PlanAction::Failover { is_forced: false }, reason);
        }
        _ => plan.wait(format!("the shard of {} needs another replica in sync", primary.name)),
    }
    best.is_some() && layout.is_complete_without(shard, None)
}
