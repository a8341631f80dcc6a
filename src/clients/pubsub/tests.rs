//! Tests of the subscriptions without messages: the lists of receivers, clients that disconnect,
//! and slots.

use proptest::prelude::*;

use super::*;

fn subscribed(entries: &[(usize, SubscriptionKind, &str)]) -> Pubsub {
    let mut pubsub = Pubsub::default();
    for (token, kind, name) in entries {
        assert!(pubsub.subscribe(*token, *kind, name.as_bytes()));
    }
    pubsub
}

/// Checks that every client stores its correct index in the list of receivers, and that no removed
/// topic is left.
fn check(pubsub: &Pubsub) {
    let mut places = 0;
    for kind in KINDS {
        let topics = &pubsub.kinds[kind as usize];
        assert_eq!(topics.by_name.len(), topics.names.len());
        for topic in topics.by_name.iter() {
            let id = topic.id;
            assert_eq!(topics.names[&id], topic.name);
            assert!(!topic.receivers.is_empty());
            for (place, token) in topic.receivers.iter().enumerate() {
                let own = pubsub.topics_of(*token as usize).unwrap();
                assert_eq!(own.by_kind[kind as usize][&id], place as u32);
                places += 1;
            }
        }
    }
    let clients = pubsub.clients.iter().flatten();
    assert_eq!(pubsub.subscribers(), clients.clone().count());
    assert_eq!(places, clients.flat_map(|s| &s.by_kind).map(BTreeMap::len).sum::<usize>());
    assert_eq!(pubsub.slots.len(), pubsub.len(SubscriptionKind::Shard));
}

#[test]
fn a_second_subscription_to_a_channel_has_no_effect() {
    let mut pubsub =
        subscribed(&[(3, SubscriptionKind::Channel, "news"), (3, SubscriptionKind::Pattern, "n*")]);
    assert!(!pubsub.subscribe(3, SubscriptionKind::Channel, b"news"));
    let counts = pubsub.counts(3);
    assert_eq!(
        (counts.in_replies(SubscriptionKind::Channel), counts.in_replies(SubscriptionKind::Shard)),
        (2, 0)
    );
    assert_eq!(pubsub.receivers(SubscriptionKind::Channel, b"news"), 1);
    assert_eq!(pubsub.counts(99), SubscriptionCounts::default());
    assert!(!pubsub.unsubscribe(99, SubscriptionKind::Channel, b"news"));
    check(&pubsub);
}

#[test]
fn removing_a_client_keeps_the_subscriptions_of_others() {
    let mut pubsub = Pubsub::default();
    for token in 0..50 {
        for name in [&b"a"[..], b"b", b"c"] {
            pubsub.subscribe(token, SubscriptionKind::Channel, name);
        }
        pubsub.subscribe(token, SubscriptionKind::Shard, format!("s{}", token % 7).as_bytes());
    }
    for token in (0..50).step_by(3) {
        pubsub.forget(token);
        check(&pubsub);
    }
    assert!(pubsub.unsubscribe(1, SubscriptionKind::Channel, b"b"));
    check(&pubsub);
    assert_eq!(pubsub.receivers(SubscriptionKind::Channel, b"a"), 33);
    assert_eq!(pubsub.receivers(SubscriptionKind::Channel, b"b"), 32);
    (0..50).for_each(|token| pubsub.forget(token));
    check(&pubsub);
    assert!(KINDS.iter().all(|kind| pubsub.len(*kind) == 0));
    assert!(pubsub.clients.iter().all(Option::is_none));
}

#[test]
fn unsubscribe_any_ends_one_subscription_per_call() {
    let mut pubsub = subscribed(&[
        (0, SubscriptionKind::Channel, "x"),
        (0, SubscriptionKind::Channel, "y"),
        (0, SubscriptionKind::Pattern, "z*"),
        (1, SubscriptionKind::Channel, "y"),
    ]);
    let costs = pubsub.client_bytes(0);
    assert_eq!(pubsub.unsubscribe_any(0, SubscriptionKind::Channel).as_deref(), Some(&b"x"[..]));
    assert!(pubsub.client_bytes(0) < costs);
    assert_eq!(pubsub.unsubscribe_any(0, SubscriptionKind::Channel).as_deref(), Some(&b"y"[..]));
    assert_eq!(pubsub.unsubscribe_any(0, SubscriptionKind::Channel), None);
    assert_eq!(pubsub.counts(0).total(), 1);
    check(&pubsub);
}

#[test]
fn only_the_channels_of_the_slot_are_dropped() {
    let mut pubsub = subscribed(&[
        (0, SubscriptionKind::Shard, "{a}1"),
        (1, SubscriptionKind::Shard, "{a}1"),
        (1, SubscriptionKind::Shard, "{a}2"),
        (1, SubscriptionKind::Shard, "{b}"),
        (1, SubscriptionKind::Channel, "{a}1"),
    ]);
    let slot = Slot::of_key(b"a");
    let mut dropped = Vec::new();
    while let Some((name, tokens)) = pubsub.drop_channel_of(slot) {
        dropped.push((name.to_vec(), tokens.len()));
    }
    assert_eq!(dropped, [(b"{a}1".to_vec(), 2), (b"{a}2".to_vec(), 1)]);
    check(&pubsub);
    assert_eq!(pubsub.counts(0), SubscriptionCounts::default());
    let left = SubscriptionCounts { channels: 1, patterns: 0, shard_channels: 1 };
    assert_eq!(pubsub.counts(1), left);
}

#[test]
fn names_are_filtered_by_pattern() {
    let pubsub =
        subscribed(&[(0, SubscriptionKind::Channel, "foo"), (0, SubscriptionKind::Channel, "bar")]);
    let names = |pattern| pubsub.names(SubscriptionKind::Channel, pattern).collect::<Vec<_>>();
    assert_eq!(names(None), [&b"foo"[..], b"bar"]);
    assert_eq!(names(Some(b"f*")), [&b"foo"[..]]);
    assert_eq!(pubsub.names(SubscriptionKind::Shard, None).count(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn behaves_like_a_set(
        steps in prop::collection::vec((0..16, 0..5usize, 0..3usize, 0..20u8), 0..400),
    ) {
        let (mut pubsub, mut model) = (Pubsub::default(), BTreeSet::new());
        for (step, token, index, name) in steps {
            let (kind, it) = (KINDS[index], (token, index, name));
            match step {
                0 => {
                    pubsub.forget(token);
                    model.retain(|&(other, _, _)| other != token);
                }
                1..6 => assert_eq!(pubsub.unsubscribe(token, kind, &[name]), model.remove(&it)),
                _ => assert_eq!(pubsub.subscribe(token, kind, &[name]), model.insert(it)),
            }
        }
        check(&pubsub);
        let found = (0..5).flat_map(|token| {
            pubsub.subscriptions(token).map(move |(kind, name)| (token, kind as usize, name[0]))
        });
        assert_eq!(found.collect::<BTreeSet<_>>(), model);
    }
}
