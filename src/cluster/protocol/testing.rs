//! Shortcuts that put a [`Cluster`] into a state that a test needs.

use base::slots::Slot;

use super::{Cluster, NodeIndex, Peers, SlotChange, Todo, samples};

impl Cluster {
    /// Gives a test direct access to the node table and the links.
    pub fn peers_mut(&mut self) -> &mut Peers {
        &mut self.peers
    }

    /// Schedules work for the end of the event-loop iteration.
    pub fn request_work(&mut self, todo: Todo) {
        self.mark(todo);
    }

    /// Takes a new config epoch, even if this node has the greatest one already.
    pub fn take_new_epoch(&mut self) {
        self.leaders.take_new_epoch(&mut self.peers.nodes, &mut self.out);
    }

    /// Marks a slot as migrating to `peer`, or as importing from it if the slot is elsewhere.
    pub fn open_slot(&mut self, slot: Slot, peer: NodeIndex) {
        let id = self.peers.nodes[peer].id;
        let change = if self.slots().owner(slot) == Some(self.myself()) {
            SlotChange::Migrating(id.as_bytes())
        } else {
            SlotChange::Importing(id.as_bytes())
        };
        self.mark(Todo::LEADERS);
        self.set_slot(slot, change, 0, samples::after(0)).expect("the slot is at rest");
    }
}
