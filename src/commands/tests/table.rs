//! Compares our command table with the replies of real servers to COMMAND INFO and COMMAND DOCS.
//! Each property of a command must be as in Redis 7.2, Redis 8.8 or Valkey 9.1. A command may
//! combine the arguments of these servers. Summaries are not compared, because ours are worded
//! differently.

use std::collections::{BTreeMap, BTreeSet};

use engine::dispatch::command::Group;
use engine::dispatch::keyspec::{BeginSearch, Find, KeySpec};
use engine::dispatch::syntax::{self, Argument, ArgumentType};
use engine::dispatch::{Registered, Table};
use serde_json::{Map, Value, json};

use crate::families;

/// One command per line.
const REDIS_7_2: &str = include_str!("../../../tests/data/commands-7.2.jsonl");

/// The commands and subcommands that Redis 7.2 lacks or describes differently.
const NEWER: [(&str, &str); 2] = [
    ("Redis 8.8", include_str!("../../../tests/data/commands-redis-8.8.jsonl")),
    ("Valkey 9.1", include_str!("../../../tests/data/commands-valkey-9.1.jsonl")),
];

/// The Redis versions of which there is no recording. Their commands and options are not compared.
const UNRECORDED_VERSIONS: [&str; 2] = ["8.10.0", "8.12.0"];

/// The description of every command and subcommand in a file, by full name.
fn descriptions(file: &str) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for line in file.lines() {
        let command: Value = serde_json::from_str(line).expect("a JSON object per line");
        let subcommands = command["subcommands"].as_array().cloned().unwrap_or_default();
        for described in subcommands.into_iter().chain([command]) {
            let name = described["name"].as_str().expect("a name").to_owned();
            all.insert(name, described);
        }
    }
    all
}

/// Our description of a command, field by field as in the file.
fn described(table: &Table, registered: &Registered) -> Value {
    let command = registered.command;
    let range = command.legacy_range;
    let categories = command.acl_categories().names().map(|name| format!("@{name}"));
    let is_recorded = |argument: &&Argument| {
        argument.since.is_none_or(|since| !UNRECORDED_VERSIONS.contains(&since))
    };
    let arguments = match syntax::arguments_of(command) {
        Ok(arguments) if arguments.is_empty() => Value::Null,
        Ok(arguments) => arguments.iter().filter(is_recorded).map(argument).collect(),
        Err(bad) => panic!("{}: {} at `{}`", command.full_name, bad.reason, bad.rest),
    };
    assert_eq!(
        table.subcommands(registered).len(),
        command.subcommands.len(),
        "{}",
        command.full_name
    );
    json!({
        "name": command.full_name,
        "arity": command.arity,
        "flags": command.flags.names().collect::<Vec<_>>(),
        "first_key": range.first,
        "last_key": range.last,
        "step": range.step,
        "acl_categories": categories.collect::<Vec<_>>(),
        "tips": command.tips,
        "key_specs": command.keys.iter().map(key_spec).collect::<Vec<_>>(),
        "since": command.since,
        "group": command.group.name(),
        "arguments": arguments,
    })
}

fn argument(argument: &Argument) -> Value {
    let mut map = Map::new();
    map.insert("name".into(), json!(argument.name));
    map.insert("type".into(), json!(argument.kind.name()));
    if matches!(argument.kind, ArgumentType::OneOf | ArgumentType::Block) {
        map.insert("arguments".into(), argument.arguments.iter().map(self::argument).collect());
    } else {
        map.insert("display_text".into(), json!(argument.display));
    }
    let optional = [
        ("token", json!(argument.token)),
        ("key_spec_index", json!(argument.key_spec)),
        ("since", json!(argument.since)),
        ("deprecated_since", json!(argument.deprecated_since)),
    ];
    map.extend(optional.into_iter().filter(|(_, v)| !v.is_null()).map(|(k, v)| (k.into(), v)));
    let flags: Vec<_> = argument.flag_names().collect();
    if !flags.is_empty() {
        map.insert("flags".into(), json!(flags));
    }
    Value::Object(map)
}

fn key_spec(spec: &KeySpec) -> Value {
    let begin = match spec.begin {
        BeginSearch::Index(index) => json!({"type": "index", "spec": {"index": index}}),
        BeginSearch::Keyword { word, start_from } => {
            json!({"type": "keyword", "spec": {"keyword": word, "startfrom": start_from}})
        }
        BeginSearch::Unknown => json!({"type": "unknown", "spec": {}}),
    };
    let find = match spec.find {
        Find::Range { last, step, limit } => {
            json!({"type": "range", "spec": {"lastkey": last, "keystep": step, "limit": limit}})
        }
        Find::KeyNum { count_at, first, step } => json!({
            "type": "keynum",
            "spec": {"keynumidx": count_at, "firstkey": first, "keystep": step},
        }),
        Find::Unknown => json!({"type": "unknown", "spec": {}}),
    };
    let flags: Vec<_> = spec.flags.names().collect();
    let mut value = json!({"flags": flags, "begin_search": begin, "find_keys": find});
    if !spec.note.is_empty() {
        value["notes"] = json!(NOTE);
    }
    value
}

/// Replaces all notes, because ours are worded differently.
const NOTE: &str = "(a note)";

/// Removes subcommands from Redis's description, because they are compared on their own. Also
/// replaces its notes.
fn comparable(mut described: Value) -> Value {
    if let Some(map) = described.as_object_mut() {
        map.remove("subcommands");
    }
    for spec in described["key_specs"].as_array_mut().into_iter().flatten() {
        if spec.get("notes").is_some() {
            spec["notes"] = json!(NOTE);
        }
    }
    described
}

/// Returns the token and the type of each argument, without the nesting.
fn words(arguments: &Value) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for argument in arguments.as_array().into_iter().flatten() {
        all.extend(argument["token"].as_str().map(str::to_ascii_uppercase));
        match argument["type"].as_str() {
            Some("oneof" | "block" | "pure-token") => all.extend(words(&argument["arguments"])),
            kind => all.extend(kind.map(String::from)),
        }
    }
    all
}

/// Whether our arguments include those of one server, and add only arguments of the other servers.
fn is_combination(ours: &Value, theirs: &[&Value]) -> bool {
    let have_changed = theirs.iter().any(|arguments| *arguments != theirs[0]);
    let (ours, theirs) = (words(ours), Vec::from_iter(theirs.iter().copied().map(words)));
    have_changed
        && theirs.iter().any(|server| server.is_subset(&ours))
        && ours.iter().all(|word| theirs.iter().any(|server| server.contains(word)))
}

/// Commands that no other server has.
const OURS_ALONE: &[&str] = &[
    "changes",
    "changes|apply",
    "changes|demote",
    "changes|promote",
    "changes|read",
    "changes|state",
    "changes|fetch",
    "changes|archived",
    "changes|help",
    "changes|items",
    "client|forward",
    "cluster|autopilot",
    "cluster|balance",
    "cluster|introduce",
    "cluster|leave",
    "cluster|shared",
];

#[test]
fn every_command_matches_its_description_in_a_real_server() {
    let table = Table::new(&families());
    let servers = [("Redis 7.2", REDIS_7_2), NEWER[0], NEWER[1]];
    let servers = servers.map(|(server, file)| (server, descriptions(file)));
    let mut wrong = Vec::new();
    for registered in table.all().iter().filter(|entry| !OURS_ALONE.contains(&entry.full_name)) {
        let name = registered.full_name;
        // The recorded servers have no modules.
        if matches!(registered.command.group, Group::Extension(_))
            || UNRECORDED_VERSIONS.contains(&registered.command.since)
        {
            assert!(syntax::arguments_of(registered.command).is_ok(), "the syntax of {name}");
            continue;
        }
        let known = servers.iter().filter_map(|(server, all)| Some((server, all.get(name)?)));
        let known: Vec<_> = known.map(|(server, it)| (server, comparable(it.clone()))).collect();
        assert!(!known.is_empty(), "no real server has {name}");
        for (field, ours) in described(&table, registered).as_object().expect("an object") {
            let theirs: Vec<_> = known.iter().map(|(_, described)| &described[field]).collect();
            if theirs.contains(&ours) || (field == "arguments" && is_combination(ours, &theirs)) {
                continue;
            }
            wrong.push(format!("{name} {field}:\n  ours: {ours}"));
            wrong.extend(known.iter().map(|(server, it)| format!("  {server}: {}", it[field])));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_command_of_redis_7_2_exists() {
    let table = Table::new(&families());
    let have: BTreeSet<&str> = table.all().iter().map(|registered| registered.full_name).collect();
    let expected = descriptions(REDIS_7_2);
    let absent: BTreeSet<&str> =
        expected.keys().map(String::as_str).filter(|name| !have.contains(name)).collect();
    assert!(absent.is_empty(), "{absent:?}");
}

#[test]
fn summaries_are_one_line_and_names_are_unique() {
    let table = Table::new(&families());
    let mut names = BTreeSet::new();
    for registered in table.all() {
        let command = registered.command;
        assert!(names.insert(command.full_name), "{} is declared twice", command.full_name);
        assert!(command.summary.ends_with('.'), "{}", command.full_name);
        assert!(!command.summary.contains('\n'), "{}", command.full_name);
        assert_eq!(command.full_name, command.full_name.to_ascii_lowercase());
        let container = registered.container.map(|id| table.by_id(id).full_name);
        let prefix = command.full_name.split_once('|').map(|(container, _)| container);
        assert_eq!(prefix, container, "a subcommand is named after its container");
    }
}
