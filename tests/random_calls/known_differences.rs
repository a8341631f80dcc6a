//! The intended differences from Redis 8 and Valkey 9 that random calls meet.

use redis_rust::dispatch::Command;
use redis_rust::dispatch::command::Group;

use crate::common::Reply;
use crate::generator::Call;
use crate::peers::Peer;

/// A call after which the replies, the events or the data differ.
pub struct Case<'c> {
    pub peer: Peer,
    pub command: &'static Command,
    pub call: &'c Call,
    pub ours: &'c Reply,
    pub theirs: &'c Reply,
}

impl Case<'_> {
    pub fn is_known(&self) -> bool {
        KNOWN.iter().any(|(_, applies)| applies(self))
    }

    fn is(&self, peer: Peer, commands: &str) -> bool {
        self.peer == peer && commands.split(' ').any(|name| name == self.command.full_name)
    }

    fn has(&self, word: &str) -> bool {
        self.call[1..].iter().any(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
    }

    fn both_fail(&self) -> bool {
        self.ours.is_error() && self.theirs.is_error()
    }
}

/// Words from `guide/differences.md`, and the cases that they describe.
type Known = (&'static str, fn(&Case<'_>) -> bool);

const KNOWN: &[Known] = &[("its errors have the words of Redis 8", |case| {
    let is_shared = case.peer == Peer::Valkey && case.command.group == Group::Hash
        || case.is(Peer::Valkey, "msetex")
        || case.is(Peer::Valkey, "set") && case.has("IFEQ");
    is_shared && case.both_fail()
})];

#[test]
fn the_guide_names_each_known_difference() {
    let words: Vec<_> = include_str!("../../src/guide/differences.md").split_whitespace().collect();
    let guide = words.join(" ");
    for (words, _) in KNOWN {
        assert!(guide.contains(words), "the guide does not say: {words}");
    }
}
