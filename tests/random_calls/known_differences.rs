//! The intended differences from Redis 8 and Valkey 9 that random calls meet.

use redis_rust::dispatch::Command;
use redis_rust::dispatch::command::Group;

use crate::common::Reply;
use crate::generator::Call;
use crate::peers::Peer;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Aspect {
    Reply,
    /// The replies are equal.
    Events,
}

/// A call after which the replies or the events differ. The data must not differ after equal
/// replies.
pub struct Case<'c> {
    pub peer: Peer,
    pub aspect: Aspect,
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

    /// Whether one of the words is an argument.
    fn has(&self, words: &str) -> bool {
        let is_argument =
            |word: &str| self.call[1..].iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
        words.split(' ').any(is_argument)
    }

    pub fn both_fail(&self) -> bool {
        self.ours.is_error() && self.theirs.is_error()
    }

    fn we_say(&self, words: &str) -> bool {
        self.ours.is_error() && self.ours.error().contains(words)
    }

    fn they_say(&self, words: &str) -> bool {
        self.theirs.is_error() && self.theirs.error().contains(words)
    }

    fn is_hash_of_valkey(&self) -> bool {
        self.peer == Peer::Valkey && self.command.group == Group::Hash
    }
}

const COMPARISONS: &str = "IFEQ IFNE IFDEQ IFDNE";
const FIELD_EXPIRY: &str = "hexpire hpexpire hexpireat hpexpireat";
const GEOSEARCH: &str = "geosearch geosearchstore";

/// Words from `guide/differences.md`, and the cases that they describe.
type Known = (&'static str, fn(&Case<'_>) -> bool);

const KNOWN: &[Known] = &[
    ("its errors have the words of Redis 8", |case| {
        (case.is_hash_of_valkey() || case.is(Peer::Valkey, "msetex")) && case.both_fail()
    }),
    ("accept the arguments that Redis 8 accepts", |case| {
        let refuses_condition = case.we_say("unknown argument: NX") || case.we_say("argument: XX");
        case.is_hash_of_valkey()
            && case.ours.is_error() != case.theirs.is_error()
            && !(case.command.full_name == "hsetex" && refuses_condition)
    }),
    ("have the keyspace events of Redis 8", |case| {
        case.is_hash_of_valkey() && case.aspect == Aspect::Events
    }),
    ("XX together with GT or LT", |case| {
        case.is(Peer::Redis, FIELD_EXPIRY) && case.they_say("Multiple condition") && case.has("XX")
    }),
    ("SET refuses NX or XX together with a comparison", |case| {
        case.is(Peer::Redis, "set")
            && case.has(COMPARISONS)
            && case.has("NX XX")
            && case.we_say("syntax")
    }),
    ("A comparison of SET may be repeated", |case| {
        let count = case.call.iter().filter(|word| word.eq_ignore_ascii_case(b"IFEQ")).count();
        case.is(Peer::Valkey, "set") && count > 1 && case.they_say("syntax")
    }),
    ("Redis 8 sends both the value and the error", |case| {
        case.is(Peer::Redis, "set") && case.has("GET") && case.we_say("16 hexadecimal")
    }),
    ("SET with a time that has passed stores the key", |case| {
        case.command.full_name == "set" && case.has("EXAT PXAT") && case.aspect == Aspect::Events
    }),
    ("MSETEX reports the event `set` before `expire`", |case| {
        case.is(Peer::Redis, "msetex")
            && case.has("EX PX EXAT PXAT")
            && case.aspect == Aspect::Events
    }),
    ("Errors that Redis 7.2 has keep their words", |case| {
        case.is(Peer::Valkey, GEOSEARCH)
            && case.both_fail()
            && (case.we_say("exactly one of BYRADIUS") || case.we_say("could not decode"))
    }),
    ("The error of XREAD about an unbalanced list", |case| {
        case.is(Peer::Redis, "xread") && case.we_say("Unbalanced") && case.they_say("Unbalanced")
    }),
];

#[test]
fn the_guide_names_each_known_difference() {
    let words: Vec<_> = include_str!("../../src/guide/differences.md").split_whitespace().collect();
    let guide = words.join(" ");
    for (words, _) in KNOWN {
        assert!(guide.contains(words), "the guide does not say: {words}");
    }
}
