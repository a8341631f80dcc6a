//! Lays out the shards of a new cluster.
//!
//! A *failure domain* is a zone or host whose nodes may fail together, so each shard is spread over
//! as many as possible. Nodes that are left over become *spares*: primaries without slots.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;

use base::limits::SLOTS;
use base::sort::CompactSort;

use super::Shape;

/// The role of one bootstrap node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapRole {
    /// The node's index in the list of bootstrap nodes.
    pub node: usize,
    /// The index of its primary in the list of roles.
    pub replica_of: Option<usize>,
    /// Empty for a replica and for a spare.
    pub slots: Range<u16>,
}

/// Returns a role for each bootstrap node, with all primaries first.
///
/// `domains` gives each node's failure domain, numbered from 0. Only nodes that `may_lead` get
/// slots, and there must be one. If the node `with_data` already has data, it gets all slots and
/// the cluster grows from there.
pub fn arrange(
    domains: &[usize],
    may_lead: &[bool],
    shape: Shape,
    with_data: Option<usize>,
) -> Vec<BootstrapRole> {
    let size = match shape {
        Shape::Shards { replicas } => domains.len().min(replicas + 1),
        Shape::Manual | Shape::Group => domains.len(),
    };
    let groups = match with_data {
        None => {
            let groups = group(domains, domains.len() / size, size, vec![0; domains.len()]);
            choose_primaries(groups, domains, may_lead)
        }
        Some(first) => {
            let mut other_nodes: Vec<usize> =
                (0..domains.len()).filter(|&node| node != first).collect();
            other_nodes.compact_sort_by_key(|&other| domains[other] == domains[first]);
            vec![[&[first], &other_nodes[..size - 1]].concat()]
        }
    };

    let first_slot = |shard: usize| (shard * SLOTS / groups.len()) as u16;
    let mut roles: Vec<BootstrapRole> = Vec::with_capacity(domains.len());
    for (shard, group) in groups.iter().enumerate() {
        let slots = first_slot(shard)..first_slot(shard + 1);
        roles.push(BootstrapRole { node: group[0], replica_of: None, slots });
    }
    let spares = (0..domains.len()).filter(|node| !groups.iter().any(|group| group.contains(node)));
    roles.extend(spares.map(|node| BootstrapRole { node, replica_of: None, slots: 0..0 }));
    for (shard, group) in groups.iter().enumerate() {
        let role = |&node: &usize| BootstrapRole { node, replica_of: Some(shard), slots: 0..0 };
        roles.extend(group[1..].iter().map(role));
    }
    roles
}

/// Rearranges the result of [`group`] so that each group begins with a node that `may_lead`. If
/// there are too few of those, some groups are dropped.
pub(super) fn choose_primaries(
    mut groups: Vec<Vec<usize>>,
    domains: &[usize],
    may_lead: &[bool],
) -> Vec<Vec<usize>> {
    for group in &mut groups {
        if let Some(position) = group.iter().position(|&node| may_lead[node]) {
            group.swap(0, position);
        }
    }

    // A group without such a node trades its first node for a replica of another group or for a
    // spare. One from the same domain keeps both groups spread.
    for index in 0..groups.len() {
        let old = groups[index][0];
        if may_lead[old] {
            continue;
        }

        let is_free = |&node: &usize| may_lead[node] && groups.iter().all(|group| group[0] != node);
        let free = (0..domains.len()).filter(is_free);
        let Some(new) = free.min_by_key(|&node| domains[node] != domains[old]) else { break };
        if let Some(place) = groups.iter_mut().flatten().find(|node| **node == new) {
            *place = old;
        }
        groups[index][0] = new;
    }

    groups.retain(|group| may_lead[group[0]]);
    groups
}

/// Forms `count` groups of `size` nodes, each with its primary first. Nodes are identified by their
/// index in `domains`. `primaries` is the number of primaries that each domain already has.
pub(super) fn group(
    domains: &[usize],
    count: usize,
    size: usize,
    mut primaries: Vec<usize>,
) -> Vec<Vec<usize>> {
    // For each domain: its unassigned nodes, and how many of them are not yet chosen.
    let mut free: Vec<VecDeque<usize>> = vec![VecDeque::new(); primaries.len()];
    for (node, &domain) in domains.iter().enumerate() {
        free[domain].push_back(node);
    }
    let mut left: Vec<usize> = free.iter().map(VecDeque::len).collect();
    let in_use: Vec<usize> = (0..left.len()).filter(|&domain| left[domain] > 0).collect();
    let mut groups = Vec::with_capacity(count);

    for _ in 0..count {
        let mut chosen: Vec<usize> = Vec::with_capacity(size);
        for _ in 0..size {
            // Prefer a domain that this group does not use yet. Among those, take the largest, or
            // its nodes would end up together in the last groups.
            let cost = |&domain: &usize| {
                let taken = chosen.iter().filter(|&&other| other == domain).count();
                (taken, Reverse(left[domain]), primaries[domain])
            };
            let domain = in_use.iter().copied().filter(|&domain| left[domain] > 0).min_by_key(cost);
            let domain = domain.expect("the nodes are enough for all groups");
            left[domain] -= 1;
            chosen.push(domain);
        }

        // The primary comes from the chosen domain that has the fewest primaries so far.
        chosen.compact_sort_by_key(|&domain| primaries[domain]);
        primaries[chosen[0]] += 1;
        // The first nodes of a domain become the primaries, as people expect.
        let primary = free[chosen[0]].pop_front();
        let replicas = chosen[1..].iter().filter_map(|&domain| free[domain].pop_back());
        groups.push(primary.into_iter().chain(replicas).collect());
    }
    groups
}
