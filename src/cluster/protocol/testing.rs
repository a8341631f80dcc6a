//! Shortcuts that put a [`Cluster`] into a state that a test needs.

use base::slots::Slot;

use super::wire::PacketHeader;
use super::{Cluster, NodeIndex, SlotChange, Todo, messenger, samples};

impl Cluster {
    /// The header that this node's packets have now.
    pub fn header(&self) -> PacketHeader {
        messenger::header(&self.settings, &self.peers, &self.role, self.redis_rules())
    }

    /// Schedules work for the end of the event-loop iteration.
    pub fn request_work(&mut self, todo: Todo) {
        self.out.mark(todo);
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
        self.out.mark(Todo::LEADERS);
        self.slot_admin()
            .set_slot(slot, change, 0, samples::after(0))
            .expect("the slot is at rest");
    }
}
