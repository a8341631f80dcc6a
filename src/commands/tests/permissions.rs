//! Compares decisions of `acl` about random rules with a simple model. The requests are listed here
//! with their keys and channels.

use base::glob;
use base::resp::OwnedArgs;
use config::acl::{RuleContext, User};
use engine::dispatch::{Registered, Table, permissions};
use proptest::prelude::*;
use proptest::sample::select;

use crate::families;

const READ: u8 = 1;
const WRITE: u8 = 2;

/// Requests with their keys and the access to each key.
const REQUESTS: &[(&str, &[(&str, u8)])] = &[
    ("ping", &[]),
    ("select 0", &[]),
    ("select 1", &[]),
    ("config get x", &[]),
    ("config set x y", &[]),
    ("exists a1", &[("a1", 0)]),
    ("get a1", &[("a1", READ)]),
    ("get b", &[("b", READ)]),
    ("set a1 v", &[("a1", WRITE)]),
    ("set a1 v get", &[("a1", READ | WRITE)]),
    ("lpush b v", &[("b", WRITE)]),
    ("lpop b", &[("b", READ | WRITE)]),
    ("mget a1 b", &[("a1", READ), ("b", READ)]),
    ("copy a1 b", &[("a1", READ), ("b", WRITE)]),
    ("sort a1 store b", &[("a1", READ), ("b", WRITE)]),
    ("xread streams a1 b 0 0", &[("a1", READ), ("b", READ)]),
    ("zunionstore b 2 a1 a2", &[("b", WRITE), ("a1", READ), ("a2", READ)]),
    ("eval x 1 a1", &[("a1", READ | WRITE)]),
    ("publish a1 m", &[]),
    ("spublish b m", &[]),
    ("subscribe a1 b", &[]),
    ("psubscribe a*", &[]),
    ("unsubscribe b", &[]),
];

const RULES: &[&str] = &[
    "+@all",
    "-@all",
    "+@read",
    "-@read",
    "+@write",
    "-@write",
    "+@fast",
    "-@slow",
    "+@slow",
    "+@pubsub",
    "-@dangerous",
    "+get",
    "-get",
    "+set",
    "-set",
    "+select",
    "-select",
    "+select|0",
    "+config",
    "-config",
    "+config|get",
    "-config|get",
    "-config|set",
    "+eval",
    "+copy",
    "+sort",
    "allkeys",
    "resetkeys",
    "~a*",
    "~b",
    "~a1",
    "%R~a*",
    "%W~a*",
    "%W~b",
    "%R~b",
    "%RW~*",
    "%R~*",
    "allchannels",
    "resetchannels",
    "&a*",
    "&a1",
    "&b",
    "&?",
];

/// The rules of a selector in their original form.
#[derive(Clone, Default)]
struct SelectorModel {
    commands: Vec<&'static str>,
    all_keys: bool,
    keys: Vec<(&'static str, u8)>,
    all_channels: bool,
    channels: Vec<&'static str>,
}

impl SelectorModel {
    /// Adds a rule. Returns false if the rule must be refused.
    fn add(&mut self, rule: &'static str) -> bool {
        match rule {
            "allkeys" | "resetkeys" => (self.all_keys, self.keys) = (rule == "allkeys", vec![]),
            "allchannels" => (self.all_channels, self.channels) = (true, vec![]),
            "resetchannels" => (self.all_channels, self.channels) = (false, vec![]),
            _ if rule.starts_with(['+', '-']) => self.commands.push(rule),
            _ if rule.starts_with('&') => {
                self.channels.push(&rule[1..]);
                return !self.all_channels;
            }
            _ => {
                let (sign, pattern) = rule.split_once('~').unwrap();
                let used =
                    |letter, bit| if sign.is_empty() || sign.contains(letter) { bit } else { 0 };
                self.keys.push((pattern, used('R', READ) | used('W', WRITE)));
                return !self.all_keys;
            }
        }
        true
    }

    /// Whether the command is allowed. The last rule that matches it decides.
    fn allows_command(&self, table: &Table, entry: &Registered, first: Option<&str>) -> bool {
        let container = entry.container.map(|id| table.by_id(id));
        let mut allowed = false;
        let mut by_first = false;
        for rule in &self.commands {
            let name = &rule[1..];
            let fits = |entry: &Registered| {
                let mut categories = entry.command.acl_categories().names();
                name == entry.full_name || categories.any(|c| name.strip_prefix('@') == Some(c))
            };
            if name == "@all" || fits(entry) || container.is_some_and(fits) {
                (allowed, by_first) = (rule.starts_with('+'), false);
            } else if first.is_some_and(|f| name.split_once('|') == Some((entry.full_name, f))) {
                by_first = true;
            }
        }
        allowed || by_first
    }

    fn allows_key(&self, key: &str, used: u8) -> bool {
        // If several rules have the same pattern, their access is combined.
        let total = |pattern: &str| {
            self.keys.iter().filter(|(p, _)| *p == pattern).fold(0, |all, (_, bits)| all | bits)
        };
        let fits = |pattern: &str| glob::matches(pattern.as_bytes(), key.as_bytes());
        self.all_keys || self.keys.iter().any(|(p, _)| fits(p) && total(p) & used == used)
    }

    fn allows_channel(&self, name: &str, is_pattern: bool) -> bool {
        let fits = |known: &&str| {
            if is_pattern {
                *known == name
            } else {
                glob::matches(known.as_bytes(), name.as_bytes())
            }
        };
        self.all_channels || self.channels.iter().any(fits)
    }

    fn allows(&self, table: &Table, request: &str, keys: &[(&str, u8)]) -> bool {
        let words: Vec<&str> = request.split(' ').collect();
        let args = OwnedArgs::from_parts(words.iter().map(|word| word.as_bytes()));
        let entry = table.lookup(args.args()).unwrap();
        let channels = match words[0] {
            "publish" | "spublish" => &words[1..2],
            "subscribe" | "psubscribe" => &words[1..],
            _ => &[],
        };
        self.allows_command(table, entry, words.get(1).copied())
            && keys.iter().all(|(key, used)| self.allows_key(key, *used))
            && channels.iter().all(|name| self.allows_channel(name, words[0] == "psubscribe"))
    }
}

fn any_rules() -> impl Strategy<Value = Vec<&'static str>> {
    proptest::collection::vec(select(RULES), 0..10)
}

fn decisions(user: &User, table: &Table) -> Vec<bool> {
    let decide = |request: &str| {
        let args = OwnedArgs::from_parts(request.split(' ').map(str::as_bytes));
        let entry = table.lookup(args.args()).unwrap();
        permissions::denied(user, permissions::Dbs { selected: 0, count: 16 }, entry, args.args())
            .is_ok()
    };
    REQUESTS.iter().map(|(request, _)| decide(request)).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn decisions_agree_with_the_model(
        own in any_rules(),
        selectors in proptest::collection::vec(any_rules(), 0..3),
    ) {
        let table = Table::new(&families());
        let context =
            RuleContext { commands: &table, all_channels: false, forbids_password: false };
        let mut user = User::new(b"alice", false);
        let mut plain = vec![SelectorModel::default()];
        for rule in own {
            let mut changed = plain[0].clone();
            let taken = changed.add(rule);
            prop_assert_eq!(user.apply_all(&[rule.as_bytes()], context).is_ok(), taken, "{}", rule);
            if taken {
                plain[0] = changed;
            }
        }
        for rules in selectors {
            let mut selector = SelectorModel::default();
            let taken = rules.iter().all(|&rule| selector.add(rule));
            let text = format!("({})", rules.join(" "));
            prop_assert_eq!(user.apply_all(&[text.as_bytes()], context).is_ok(), taken, "{}", text);
            if taken {
                plain.push(selector);
            }
        }
        let expected: Vec<bool> = REQUESTS
            .iter()
            .map(|(request, keys)| plain.iter().any(|p| p.allows(&table, request, keys)))
            .collect();
        prop_assert_eq!(decisions(&user, &table), expected.clone());
        // The line that describes the user must create an equal user.
        let line = user.line();
        let words: Vec<&[u8]> = line.split(|b| *b == b' ').skip(2).collect();
        let mut again = User::new(b"alice", true);
        again.apply_all(&words, context).unwrap();
        prop_assert!(again.has_same_permissions(&user));
        prop_assert_eq!(decisions(&again, &table), expected);
    }
}
