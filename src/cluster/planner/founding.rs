//! The shards of a new cluster.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;

use base::limits::SLOTS;

use super::Shape;

/// The place of one founder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seat {
    /// The position in the list of founders.
    pub founder: usize,
    /// The position of its primary in the list of seats.
    pub replica_of: Option<usize>,
    /// Empty for a replica and for a spare.
    pub slots: Range<u16>,
}

/// Returns a seat for each founder, all primaries first. `domains` numbers the zone or host of each
/// founder, from 0 on. The founder `with_data` gets all slots, and the cluster grows from there.
pub fn arrange(domains: &[usize], shape: Shape, with_data: Option<usize>) -> Vec<Seat> {
    let size = match shape {
        Shape::Shards { replicas } => domains.len().min(replicas + 1),
        Shape::Manual | Shape::Group => domains.len(),
    };
    let groups = match with_data {
        None => group(domains, domains.len() / size, size, vec![0; domains.len()]),
        Some(first) => {
            let mut others: Vec<usize> = (0..domains.len()).filter(|&it| it != first).collect();
            others.sort_by_key(|&other| domains[other] == domains[first]);
            vec![[&[first], &others[..size - 1]].concat()]
        }
    };
    let first_slot = |shard: usize| (shard * SLOTS / groups.len()) as u16;
    let mut seats: Vec<Seat> = Vec::with_capacity(domains.len());
    for (shard, group) in groups.iter().enumerate() {
        let slots = first_slot(shard)..first_slot(shard + 1);
        seats.push(Seat { founder: group[0], replica_of: None, slots });
    }
    let spares = (0..domains.len()).filter(|it| !groups.iter().any(|group| group.contains(it)));
    seats.extend(spares.map(|founder| Seat { founder, replica_of: None, slots: 0..0 }));
    for (shard, group) in groups.iter().enumerate() {
        let seat = |&founder: &usize| Seat { founder, replica_of: Some(shard), slots: 0..0 };
        seats.extend(group[1..].iter().map(seat));
    }
    seats
}

/// Makes `count` groups of `size` nodes, each with its primary first. A node is its position in
/// `domains`. `primaries` has the number of primaries that each domain has already.
pub(super) fn group(
    domains: &[usize],
    count: usize,
    size: usize,
    mut primaries: Vec<usize>,
) -> Vec<Vec<usize>> {
    let mut free: Vec<VecDeque<usize>> = vec![VecDeque::new(); primaries.len()];
    (0..domains.len()).for_each(|node| free[domains[node]].push_back(node));
    let mut left: Vec<usize> = free.iter().map(VecDeque::len).collect();
    let in_use: Vec<usize> = (0..left.len()).filter(|&domain| left[domain] > 0).collect();
    let mut groups = Vec::with_capacity(count);
    for _ in 0..count {
        let mut chosen: Vec<usize> = Vec::with_capacity(size);
        for _ in 0..size {
            // The largest domain goes first, or its nodes would be left for the last groups.
            let cost = |&domain: &usize| {
                let taken = chosen.iter().filter(|&&other| other == domain).count();
                (taken, Reverse(left[domain]), primaries[domain])
            };
            let domain = in_use.iter().copied().filter(|&it| left[it] > 0).min_by_key(cost);
            let domain = domain.expect("the nodes are enough for all groups");
            left[domain] -= 1;
            chosen.push(domain);
        }
        chosen.sort_by_key(|&domain| primaries[domain]);
        primaries[chosen[0]] += 1;
        // The first nodes of a domain become the primaries, as people expect.
        let primary = free[chosen[0]].pop_front();
        let replicas = chosen[1..].iter().filter_map(|&domain| free[domain].pop_back());
        groups.push(primary.into_iter().chain(replicas).collect());
    }
    groups
}
