//! Limits the commands that make a large value from a short request, such as SETBIT, COPY and
//! BF.RESERVE.
//!
//! The memory gate only checks that the node is within `maxmemory` before a request, which is
//! enough if a value is about as large as the request that has brought it. These commands could
//! take the node to many times its limit, often with pages that stay untouched until a replica or a
//! restart loads them.
//!
//! As in Redis, a transaction or a script that has begun does not fail because the node has filled
//! up: its later commands may rely on the earlier ones, as in COPY followed by DEL. There, a value
//! is only refused if it is larger than `maxmemory` itself, or if the process could be killed.

use base::resp::Error;

use super::context::Context;
use crate::core::unit::ScriptLimits;
use crate::core::{Actor, CoreView};

/// A command may always add this much, so that ordinary writes need no check.
const UNCHECKED_BYTES_MAX: usize = 16 * 1024;

impl<C: CoreView> Context<'_, C> {
    /// Returns how many bytes the command may add beyond its arguments. A replayed command has no
    /// limit, because it has already been accepted.
    pub fn room_bytes(&self) -> usize {
        let may_exceed =
            matches!(self.unit.actor, Actor::Script(ScriptLimits { allow_oom: true, .. }));
        if may_exceed || self.client.replays() {
            return usize::MAX;
        }

        let has_begun = matches!(self.unit.actor, Actor::Exec | Actor::Script(_));
        self.core.whole().room_bytes(!has_begun).max(UNCHECKED_BYTES_MAX)
    }

    /// Fails with an OOM error if `bytes` is more than [`Context::room_bytes`].
    #[inline]
    pub fn check_room(&self, bytes: usize) -> Result<(), Error> {
        if bytes > UNCHECKED_BYTES_MAX && bytes > self.room_bytes() {
            return Err(Error::OutOfMemory);
        }
        Ok(())
    }
}
