//! The bounds within which the model checker explores. `src/guide/testing.md` explains their
//! syntax.

use super::Id;

/// Named bounds, all of which must pass.
pub const CASES: &[(&str, &str)] = &[
    ("members-2", "shards=2 members=all moves=2 faults=2 whole empty"),
    ("members-3", "shards=3 members=all moves=2 faults=1 whole"),
    ("members-keys", "shards=2 members=all moves=2 faults=2 whole keys linger"),
    ("members-leave", "shards=3 members=all moves=2 faults=1 whole leave"),
    ("members-forget", "shards=3 members=all moves=2 faults=1 whole forget"),
    ("members-3-twice", "shards=3 members=all moves=2 faults=2 whole keys empty"),
    ("plain-2", "shards=2 moves=2 faults=1 whole"),
    ("plain-2-keys", "shards=2 moves=2 faults=1 whole keys"),
    ("plain-keys", "shards=2 moves=1 faults=1 keys"),
    ("plain-leave", "shards=3 moves=1 faults=1 whole leave"),
    ("plain-operator", "shards=3 moves=1 faults=1 whole force forget"),
    ("plain-twice", "shards=2 moves=1 faults=2 whole"),
    ("plain-keys-twice", "shards=2 moves=1 faults=2 keys"),
    ("plain-3", "shards=3 moves=2 faults=1 whole keys"),
    ("members-late", "shards=2 members=all moves=2 faults=2 whole keys late"),
    ("plain-late", "shards=2 moves=1 faults=2 whole late"),
    ("plain-lazy", "shards=2 moves=2 faults=1 whole keys empty lazy"),
    ("plain-unsaved", "shards=2 moves=2 faults=1 whole keys empty unsaved"),
    ("plain-unsaved-3", "shards=3 moves=2 faults=1 whole unsaved"),
    ("plain-unsaved-twice", "shards=2 moves=1 faults=2 whole keys force unsaved"),
    ("both-2", "shards=2 members=1 moves=2 faults=2 whole keys"),
    ("both-3", "shards=3 members=02 moves=2 faults=1 whole keys"),
    ("members-commands", "shards=2 members=all moves=1 faults=1 commands=2 whole keys"),
    ("members-commands-3", "shards=3 members=all moves=1 commands=2 whole keys leave"),
    ("members-reset", "shards=2 members=all moves=1 commands=2 whole keys reset forget"),
    ("members-forget-twice", "shards=3 members=all moves=2 faults=2 whole forget"),
    ("plain-force", "shards=2 moves=1 faults=2 whole force"),
    ("plain-commands", "shards=2 moves=1 faults=1 commands=2 whole keys"),
    ("plain-repairs", "shards=2 moves=2 repairs=4 keys"),
    ("plain-repairs-3", "shards=3 moves=2 repairs=2 keys"),
    ("members-repairs", "shards=2 members=all moves=1 faults=1 repairs=3 keys"),
    ("members-leftovers", "shards=2 members=all moves=2 faults=2 whole keys empty leftovers"),
    ("members-leftovers-lazy", "shards=2 members=all moves=2 faults=1 whole empty leftovers lazy"),
    ("plain-leftovers", "shards=3 moves=1 faults=1 whole keys leftovers"),
    ("foreign-joins", "shards=3 members=all foreign=2 moves=2 faults=1 whole keys forget"),
    ("foreign-bumps", "shards=3 members=all foreign=01 moves=2 bumps=1 whole keys"),
    ("foreign-commands", "shards=3 members=all foreign=01 moves=1 commands=2 whole"),
    ("foreign-open", "shards=2 members=all foreign=0 moves=1 commands=1 keys"),
    ("foreign-replica", "shards=2 members=all moves=2 faults=2 whole swap"),
    ("foreign-upgrade", "shards=2 members=all foreign=0 moves=2 faults=2 whole keys swap"),
    ("foreign-forget", "shards=3 members=all foreign=01 moves=1 faults=1 commands=2 whole forget"),
    ("foreign-late", "shards=2 members=all foreign=0 moves=2 faults=1 whole keys swap late"),
    ("foreign-late-3", "shards=3 members=all foreign=01 moves=2 whole keys late"),
    ("foreign-plain", "shards=3 foreign=2 moves=1 faults=1 whole keys"),
];

/// Behavior that is explored only if the bounds name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extra {
    Whole,
    Keys,
    Unsaved,
    Empty,
    Leave,
    Force,
    Forget,
    Linger,
    Lazy,
    Late,
    Reset,
    Swap,
    Leftovers,
}

const EXTRAS: &[(&str, Extra)] = &[
    ("whole", Extra::Whole),
    ("keys", Extra::Keys),
    ("unsaved", Extra::Unsaved),
    ("empty", Extra::Empty),
    ("leave", Extra::Leave),
    ("force", Extra::Force),
    ("forget", Extra::Forget),
    ("linger", Extra::Linger),
    ("lazy", Extra::Lazy),
    ("late", Extra::Late),
    ("reset", Extra::Reset),
    ("swap", Extra::Swap),
    ("leftovers", Extra::Leftovers),
];

/// How many more times each kind of step may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    pub moves: u8,
    pub faults: u8,
    pub commands: u8,
    pub repairs: u8,
    pub bumps: u8,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    pub shards: Id,
    pub budget: Budget,
    /// One bit for each shard in quorum mode.
    members: u8,
    /// A bit for each shard whose first primary is foreign.
    foreign: u8,
    /// A bit for each [`Extra`].
    extras: u32,
}

impl Bounds {
    /// `text` is either the name of a case, or bounds in the same syntax as in [`CASES`].
    pub fn parse(text: &str) -> Bounds {
        let case = CASES.iter().find(|(name, _)| *name == text);
        let mut bounds = Bounds::default();
        for word in case.map_or(text, |(_, bounds)| bounds).split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) => bounds.set(name, value),
                None => {
                    let extra = EXTRAS.iter().find(|(name, _)| *name == word);
                    let &(_, extra) = extra.unwrap_or_else(|| panic!("unknown: {word}"));
                    bounds.extras |= 1 << extra as u8;
                }
            }
        }
        assert!((2..=3).contains(&bounds.shards), "the model has two or three shards");
        bounds
    }

    fn set(&mut self, name: &str, value: &str) {
        let number = || value.parse().unwrap_or_else(|_| panic!("{name} needs a number"));
        let shards = || value.bytes().map(|digit| 1 << (digit - b'0')).sum();
        match name {
            "members" if value == "all" => self.members = u8::MAX,
            "members" => self.members = shards(),
            "foreign" => self.foreign = shards(),
            "commands" => self.budget.commands = number(),
            "repairs" => self.budget.repairs = number(),
            "bumps" => self.budget.bumps = number(),
            "shards" => self.shards = number(),
            "moves" => self.budget.moves = number(),
            "faults" => self.budget.faults = number(),
            _ => panic!("unknown: {name}"),
        }
    }

    pub fn allows(&self, extra: Extra) -> bool {
        self.extras & 1 << extra as u8 != 0
    }

    pub fn has_members(&self, shard: Id) -> bool {
        self.members & 1 << shard != 0
    }

    pub fn begins_foreign(&self, shard: Id) -> bool {
        self.foreign & 1 << shard != 0
    }

    /// Whether a foreign primary exists at some time.
    pub fn is_mixed(&self) -> bool {
        self.foreign != 0 || self.allows(Extra::Swap)
    }

    pub fn has_any_members(&self) -> bool {
        self.members != 0
    }

    pub fn has_members_everywhere(&self) -> bool {
        self.members == u8::MAX
    }
}
