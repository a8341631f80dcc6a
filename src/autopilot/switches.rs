//! The requests of an operator that concern the whole cluster. Each node keeps a copy in
//! nodes.conf, and most messages carry the sender's copy. So a request survives any planner.

use serde::{Deserialize, Serialize};

use crate::base::bounds;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Switches {
    pause: Switch,
    balance: Switch,
}

/// A switch is on if its number is odd. Each change makes the number greater. So of two copies, the
/// copy with the greater number is the newer one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
struct Switch {
    #[serde(deserialize_with = "bounds::counter")]
    number: u64,
}

impl Switch {
    fn is_on(self) -> bool {
        self.number % 2 == 1
    }

    /// The new number is at least the time. So it wins even if this node has missed a change.
    fn turned(self, is_on: bool, unix_ms: u64) -> Switch {
        let number = self.number.saturating_add(1).max(unix_ms);
        Switch { number: number.saturating_add((number % 2) ^ u64::from(is_on)) }
    }
}

impl Switches {
    pub(super) fn is_paused(self) -> bool {
        self.pause.is_on()
    }

    pub(super) fn wants_balance(self) -> bool {
        self.balance.is_on()
    }

    pub(super) fn with_pause(self, is_on: bool, unix_ms: u64) -> Switches {
        Switches { pause: self.pause.turned(is_on, unix_ms), ..self }
    }

    pub(super) fn with_balance(self, is_on: bool, unix_ms: u64) -> Switches {
        Switches { balance: self.balance.turned(is_on, unix_ms), ..self }
    }

    /// The newer state of each switch.
    pub(super) fn merged(self, other: Switches) -> Switches {
        Switches { pause: self.pause.max(other.pause), balance: self.balance.max(other.balance) }
    }
}
