//! Tests of one autopilot that gets messages which no correct node sends. The tests with several
//! nodes are in `simulator/simulation/scenarios/autopilot`.

use super::orders::Order;
use super::*;
use crate::protocol::tests::{after, bootstrapped, receive};
use crate::protocol::wire::PacketBody;

/// The greatest counter that a node accepts at the start of a test.
fn greatest() -> u64 {
    i64::MAX as u64 + after(0).now_ms
}

struct Node {
    cluster: Cluster,
    autopilot: Autopilot,
}

impl Node {
    fn new(mut cluster: Cluster) -> Node {
        let autopilot =
            Autopilot::start(&mut cluster, AutopilotSettings::default(), Rng::seeded(1)).unwrap();
        Node { cluster, autopilot }
    }

    fn receive(&mut self, sender: &Cluster, text: &[u8], time_ms: u64) {
        receive(&mut self.cluster, &sender.header(), &PacketBody::Autopilot(text), after(time_ms));
        self.autopilot.take_notices(&mut self.cluster, after(time_ms));
    }

    fn restart(&self) -> Node {
        Node::new(crate::protocol::samples::restart(&self.cluster).unwrap())
    }
}

fn wake(pause: u64, balance: u64) -> Vec<u8> {
    format!(r#"1 {{"wake":{{"switches":{{"pause":{pause},"balance":{balance}}}}}}}"#).into()
}

#[test]
fn no_switch_passes_its_bound() {
    for (number, malformed) in [(greatest(), 0), (greatest() + 1, 1), (u64::MAX, 1)] {
        for text in [wake(number, 0), wake(0, number)] {
            let [node, other] = bootstrapped(2);
            let mut node = Node::new(node);
            node.receive(&other, &text, 0);
            assert_eq!(node.cluster.peers().stats.malformed, malformed, "{number}");
        }
    }
}

#[test]
fn a_switch_survives_a_restart_and_goes_on_from_its_bound() {
    let [node, other] = bootstrapped(2);
    let mut node = Node::new(node);
    node.receive(&other, &wake((greatest() - 1) | 1, 0), 0);
    let mut node = node.restart();
    assert!(node.autopilot.is_paused());
    node.receive(&other, &wake((greatest() + 2) & !1, 0), 2);
    assert!(!node.autopilot.is_paused());
}

#[test]
fn a_pause_in_the_file_of_the_first_release_becomes_an_item() {
    let [mut cluster, _] = bootstrapped(2);
    cluster.store_mut().set_autopilot_state(r#"1 {"switches":{"pause":7,"balance":0}}"#.into());
    let mut node = Node::new(cluster);
    node.autopilot.store(&mut node.cluster);
    assert!(
        node.cluster.store().autopilot_state().is_empty() && node.restart().autopilot.is_paused()
    );
}

#[test]
fn a_reset_ends_a_pause() {
    let [node, _] = bootstrapped(2);
    let Node { mut cluster, mut autopilot } = Node::new(node);
    autopilot.set_paused(true, &mut cluster, after(0));
    cluster.reset(crate::protocol::ResetKind::Soft, after(0)).unwrap();
    autopilot.take_notices(&mut cluster, after(0));
    assert!(!autopilot.is_paused() && cluster.store().autopilot_state().is_empty());
}

#[test]
fn only_a_node_that_can_be_the_planner_gives_orders() {
    // Without seeds, a replica never plans.
    let [node, primary, replica] = bootstrapped(2);
    let mut node = Node::new(node);
    let question = ReportRequest {
        nonce: 7,
        measured_within_ms: None,
        is_urgent: false,
        wants_metrics: false,
    };
    let order = Order::Migrate { target: primary.me().id, slots: vec![Slot(0)] };
    for (sender, obeys) in [(&replica, false), (&primary, true)] {
        let to = sender.me().id;
        node.autopilot.report(to, question, NodeFacts::default(), &mut node.cluster, after(0));
        node.receive(
            sender,
            &format::encode(&AutopilotMessage::Order { nonce: 7, order: order.clone() }),
            0,
        );
        let actions = node.autopilot.take_actions();
        assert_eq!(matches!(actions[..], [AutopilotAction::MoveSlots { .. }]), obeys);
    }
}
