//! Gives a request its [`Budget`].

use base::budget::{Budget, UNITS_PER_MS};

use super::Context;
use super::command::Flags;
use crate::core::CoreView;

/// The units and the bytes of memory that each byte of a request adds to its budget. That is enough
/// to parse ordinary arguments of any size.
const ALLOWANCE_PER_REQUEST_BYTE: usize = 8;
/// The approximate size of the RESP framing around an argument.
const ARGUMENT_FRAME_BYTES: usize = 6;

impl<C: CoreView> Context<'_, C> {
    /// Returns a new budget for the running command. The handler adds the data that it works on
    /// ([`Budget::allow_for_data`]), and must finish its charges before it changes anything.
    ///
    /// Only the primary judges a write, and by counting alone. Its replicas, the AOF and the target
    /// of a slot migration repeat the write without a limit, whatever their own settings are.
    pub fn budget(&self) -> Budget {
        if self.client.replays() {
            return Budget::unlimited();
        }

        let config = &self.core.whole().config;
        let or_unlimited = |limit: usize| if limit == 0 { usize::MAX } else { limit };
        let units = or_unlimited(config.request_budget_ms.saturating_mul(UNITS_PER_MS));
        let mut budget = Budget::new(units, or_unlimited(config.request_budget_memory));

        let request_bytes: usize =
            self.args.iter_from(0).map(|arg| arg.len() + ARGUMENT_FRAME_BYTES).sum();
        let allowance = request_bytes * ALLOWANCE_PER_REQUEST_BYTE;
        budget.allow(allowance, allowance);

        if self.command.flags.contains(Flags::WRITE) {
            budget
        } else {
            budget.measured(self.core.whole().memory.limits().script_bytes)
        }
    }
}
