//! `min-replicas-to-ack`: a number of replicas, or `majority`.

use consensus::shard::Acks;

use super::Config;
use super::setting::{Before, Range, Rewrite, Setting, SettingError, eq_ignore_case};

pub(super) const NO_MEMBERS: &str =
    "min-replicas-to-ack majority needs cluster-enabled yes, or failover-group";

impl Setting for Acks {
    type Rule = Range;

    fn allowed_values(range: &Range) -> String {
        format!("`majority`, or an {}", range.describe())
    }

    fn parse(range: &Range, args: &[&[u8]], _: Before<'_, Self>) -> Result<Self, SettingError> {
        if args.first().is_some_and(|word| eq_ignore_case("majority", word)) {
            return Ok(Acks::MAJORITY);
        }
        let count = u32::parse(range, args, Before { value: &0, adding: false })?;
        Ok(Acks::fixed(count as usize))
    }

    fn show(&self, _: &Range) -> Vec<u8> {
        self.to_string().into_bytes()
    }

    fn rewrite(&self, range: &Range, default: &Self) -> Rewrite {
        Rewrite::line(self.show(range), self != default)
    }
}

/// Whether `majority` is configured on a standalone server, which has no fixed set of nodes of
/// which to count a majority.
pub(super) fn lacks_members(config: &Config) -> bool {
    config.min_replicas_to_ack.is_majority && !config.has_bus()
}
