//! The databases that a selector allows: the rules `alldbs`, `resetdbs` and `db=0,1`.

use std::collections::BTreeSet;
use std::num::IntErrorKind;

use super::RuleError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Databases {
    All,
    /// The numbers need not exist, so that an ACL file loads with any value of `databases`.
    Only(BTreeSet<usize>),
}

impl Databases {
    /// Parses the comma-separated numbers after `db=`.
    pub(super) fn parse(list: &[u8]) -> Result<Self, RuleError> {
        let numbers = list.split(|&byte| byte == b',').map(parse_number);
        numbers.collect::<Result<_, _>>().map(Databases::Only)
    }

    #[inline]
    pub(super) fn allows(&self, db: usize) -> bool {
        match self {
            Databases::All => true,
            Databases::Only(numbers) => numbers.contains(&db),
        }
    }

    /// Whether each of the first `count` databases is allowed.
    pub(super) fn allows_first(&self, count: usize) -> bool {
        match self {
            Databases::All => true,
            Databases::Only(numbers) => numbers.range(..count).count() == count,
        }
    }

    /// Returns the field `databases` of ACL GETUSER.
    pub(super) fn describe(&self) -> Vec<u8> {
        match self {
            Databases::All => b"alldbs".to_vec(),
            Databases::Only(numbers) if numbers.is_empty() => Vec::new(),
            Databases::Only(numbers) => {
                let numbers: Vec<String> = numbers.iter().map(usize::to_string).collect();
                format!("db={}", numbers.join(",")).into_bytes()
            }
        }
    }

    /// Returns the rule for ACL LIST and the files. `alldbs` is the default, and is left out
    /// because Redis refuses a file with this rule.
    pub(super) fn rule(&self) -> Option<Vec<u8>> {
        match self {
            Databases::All => None,
            Databases::Only(numbers) if numbers.is_empty() => Some(b"resetdbs".to_vec()),
            Databases::Only(_) => Some(self.describe()),
        }
    }
}

fn parse_number(text: &[u8]) -> Result<usize, RuleError> {
    let number =
        String::from_utf8_lossy(text).parse::<i32>().map_err(|error| match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => RuleError::DatabaseOutOfRange,
            _ => RuleError::Syntax,
        })?;
    usize::try_from(number).map_err(|_| RuleError::DatabaseOutOfRange)
}
