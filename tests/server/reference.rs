//! Generates the manual's configuration reference and command list from the tables in the code,
//! and fails if the committed chapters are stale. To update them, run:
//!
//! ```sh
//! UPDATE_REFERENCE=1 cargo test --test server reference::
//! ```
//!
//! It also checks the reported Redis version against the command table.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs};

use config::version::REDIS_VERSION;
use config::{Config, Directive, Flags as DirectiveFlags, all_directives};
use redis_rust::testing::{
    Argument, ArgumentType, Command, arguments_of, families, register_modules,
};
use serde_json::Value;

const UPDATE_COMMAND: &str = "UPDATE_REFERENCE=1 cargo test --test server reference::";

/// The recorded replies of real servers to `CONFIG GET *`.
const REDIS_7_2_DIRECTIVES: &str = include_str!("../data/config-defaults-7.2.tsv");
const NEWER_DIRECTIVES: [(&str, &str); 2] = [
    ("Redis 8.8", include_str!("../data/config-defaults-redis-8.8.tsv")),
    ("Valkey 9.1", include_str!("../data/config-defaults-valkey-9.1.tsv")),
];

/// Directives of Redis 7.2 that the recording lacks, because they are hidden or machine-specific.
const UNRECORDED_DIRECTIVES: [&str; 9] = [
    "aof-disable-auto-gc",
    "cluster-ping-interval",
    "dir",
    "key-load-delay",
    "loading-process-events-interval-bytes",
    "logfile",
    "rdb-key-save-delay",
    "use-exit-on-panic",
    "watchdog-period",
];

/// The recorded command descriptions of real servers, one JSON object per line.
const REDIS_7_2_COMMANDS: &str = include_str!("../data/commands-7.2.jsonl");
const NEWER_COMMANDS: [(&str, &str); 2] = [
    ("Redis 8.8", include_str!("../data/commands-redis-8.8.jsonl")),
    ("Valkey 9.1", include_str!("../data/commands-valkey-9.1.jsonl")),
];

const CONFIGURATION_INTRODUCTION: &str = "\
# Configuration reference

This chapter lists every configuration directive. You can set a directive in the configuration
file (`maxmemory 1gb`), on the command line (`--maxmemory 1gb`) and, for most directives, at runtime
(`CONFIG SET maxmemory 1gb`). See [Installation and configuration](installation.md).

A *size* is a number of bytes with an optional unit, such as `100mb`. The `CONFIG SET` property says
whether a directive can be changed at runtime:

| `CONFIG SET` | Meaning |
|---|---|
| yes | It can be changed at runtime, on one node at a time. |
| cluster-wide | It can be changed at runtime. In proxy mode, the change \
[applies to all nodes](cluster-wide-configuration.md). |
| protected | It can be changed at runtime only if `enable-protected-configs` allows it. |
| no | It is read only at startup. |

`CONFIG GET` returns a *hidden* directive only if you ask for its exact name, not for a pattern. A
configuration file can also contain `include`, `user` and `rename-command` lines, as in Redis.

## Directives that Redis 7.2 does not have
";

const REDIS_7_2_INTRODUCTION: &str = "
## Redis 7.2 directives

The Redis documentation describes these in detail. See also
[Differences from Redis](differences.md).
";

const WITHOUT_EFFECT_INTRODUCTION: &str = "
## Directives that have no effect

These directives are accepted so that existing Redis and Valkey configuration files keep working,
but they tune features that redis-rust does not have. The descriptions say what they do in those
servers.
";

const COMMANDS_INTRODUCTION: &str = "\
# Command reference

This chapter lists every command by group. `COMMAND DOCS` returns the same information from a
running server. The Redis and Valkey documentation describes the commands in detail, and
[Differences from Redis](differences.md) lists where redis-rust deviates from it. For the `SENTINEL`
command of a failover group, see [High availability without Sentinel](high-availability.md).

The *Origin* column names the Redis version that introduced a command of Redis 7.2, 8.10 or 8.12.
For other commands, it says whether Redis 8.8, Valkey 9.1 or both have it. Commands that no
other server has are marked **redis-rust only**.
";

#[test]
fn the_reported_version_is_the_highest_whose_commands_all_exist() {
    const DOCUMENTED: &str = include_str!("../data/documented/commands.tsv");

    register_modules();
    let mut ours = BTreeSet::new();
    for command in families().into_iter().flatten() {
        ours.insert(command.full_name);
        ours.extend(command.subcommands.iter().map(|subcommand| subcommand.full_name));
    }

    let release_of = |version: &str| -> Vec<u8> {
        version.split('.').take(2).map(|number| number.parse().expect("a version")).collect()
    };
    let mut missing: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for line in DOCUMENTED.lines().filter(|line| !line.starts_with('#')) {
        let (name, since) = line.split_once('\t').expect("two columns");
        let of_release = missing.entry(release_of(since)).or_default();
        if !ours.contains(name) {
            of_release.push(name);
        }
    }

    let complete = missing.iter().take_while(|(_, names)| names.is_empty());
    let highest = complete.last().map(|(release, _)| release);
    assert_eq!(Some(&release_of(REDIS_VERSION)), highest, "missing commands: {missing:?}");
}

#[test]
fn the_configuration_reference_is_current() {
    check_chapter("configuration.md", &configuration_chapter());
}

#[test]
fn the_command_reference_is_current() {
    check_chapter("commands.md", &commands_chapter());
}

fn check_chapter(file_name: &str, body: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/guide").join(file_name);
    let expected = format!("<!-- Do not edit. Generated by: {UPDATE_COMMAND} -->\n\n{body}");

    if env::var_os("UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        fs::write(&path, &expected).unwrap();
    }

    // Unlike `assert_eq!`, this does not print both chapters.
    let is_current = fs::read_to_string(&path).unwrap() == expected;
    assert!(is_current, "src/guide/{file_name} is stale. Run: {UPDATE_COMMAND}");
}

fn table_header(titles: &[&str]) -> String {
    format!("\n{}|{}\n", table_row(titles), "---|".repeat(titles.len()))
}

fn table_row(cells: &[&str]) -> String {
    let escaped: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
    format!("| {} |\n", escaped.join(" | "))
}

fn configuration_chapter() -> String {
    register_modules();
    let mut directives: Vec<&Directive> = all_directives().collect();
    directives.sort_by_key(|directive| directive.name);

    let header = table_header(&["Directive", "Default", "Values", "`CONFIG SET`", "Description"]);
    let mut added = CONFIGURATION_INTRODUCTION.to_owned();
    let mut from_redis = format!("{REDIS_7_2_INTRODUCTION}{header}");
    let mut without_effect = format!("{WITHOUT_EFFECT_INTRODUCTION}{header}");

    for directive in directives {
        if directive.flags.contains(DirectiveFlags::WITHOUT_EFFECT) {
            without_effect += &directive_row(directive);
        } else if is_recorded(directive, REDIS_7_2_DIRECTIVES)
            || UNRECORDED_DIRECTIVES.contains(&directive.name)
        {
            from_redis += &directive_row(directive);
        } else {
            added += &directive_section(directive);
        }
    }
    [added, from_redis, without_effect].concat()
}

fn is_recorded(directive: &Directive, recording: &str) -> bool {
    recording.lines().any(|line| line.split('\t').next() == Some(directive.name))
}

/// A directive that Redis 7.2 lacks gets a heading of its own, so that a search leads to it.
fn directive_section(directive: &Directive) -> String {
    let mut section = format!(
        "\n### `{}`\n\n{}\n\n- Default: {}\n- Values: {}\n- `CONFIG SET`: {}\n",
        directive.name,
        directive_description(directive),
        default_value(directive),
        directive.allowed_values(),
        mutability(directive),
    );
    for (server, recording) in NEWER_DIRECTIVES {
        if is_recorded(directive, recording) {
            section += &format!("- Also in {server}\n");
        }
    }
    section
}

fn directive_row(directive: &Directive) -> String {
    table_row(&[
        &format!("`{}`", directive.name),
        &default_value(directive),
        &directive.allowed_values(),
        mutability(directive),
        &directive_description(directive),
    ])
}

fn directive_description(directive: &Directive) -> String {
    let mut description = directive.description.trim().to_owned();
    if let Some(alias) = directive.alias {
        description += &format!(" Alias: `{alias}`.");
    }
    if directive.flags.contains(DirectiveFlags::HIDDEN) {
        description += " *Hidden.*";
    }
    description
}

fn default_value(directive: &Directive) -> String {
    if directive.name == "dir" {
        return "the working directory".to_owned();
    }
    let value = String::from_utf8(directive.get(&Config::default())).unwrap();
    if value.is_empty() { "empty".to_owned() } else { format!("`{value}`") }
}

fn mutability(directive: &Directive) -> &'static str {
    if directive.flags.contains(DirectiveFlags::IMMUTABLE) {
        "no"
    } else if directive.flags.contains(DirectiveFlags::PROTECTED) {
        "protected"
    } else if directive.flags.contains(DirectiveFlags::SHARABLE) {
        "cluster-wide"
    } else {
        "yes"
    }
}

fn commands_chapter() -> String {
    let mut groups: BTreeMap<&str, Vec<&Command>> = BTreeMap::new();
    for command in families().into_iter().flatten() {
        let group = groups.entry(command.group.name()).or_default();
        // Most containers cannot be called without a subcommand, but COMMAND can.
        if command.subcommands.is_empty() || command.arity == -1 {
            group.push(command);
        }
        group.extend(command.subcommands);
    }

    let origins = Origins::from_recordings();
    let mut chapter = COMMANDS_INTRODUCTION.to_owned();
    for (group, mut commands) in groups {
        chapter += &format!("\n## {} commands\n", group_title(group));
        chapter += &table_header(&["Command", "Description", "ACL categories", "Origin"]);

        commands.sort_by_key(|command| command.full_name);
        for command in commands {
            let categories: Vec<String> =
                command.acl_categories().names().map(|name| format!("@{name}")).collect();
            chapter += &table_row(&[
                &command_usage(command),
                &command_description(command),
                &categories.join(" "),
                &origins.describe(command),
            ]);
        }
    }
    chapter
}

fn group_title(group: &str) -> String {
    match group {
        "bloom" => "Bloom filter".to_owned(),
        "cms" => "Count-min sketch".to_owned(),
        "cuckoo" => "Cuckoo filter".to_owned(),
        "hyperloglog" => "HyperLogLog".to_owned(),
        "json" => "JSON".to_owned(),
        "pubsub" => "Pub/Sub".to_owned(),
        "sorted-set" => "Sorted set".to_owned(),
        "tdigest" => "T-digest".to_owned(),
        "topk" => "Top-k".to_owned(),
        "timeseries" => "Time series".to_owned(),
        "transactions" => "Transaction".to_owned(),
        "vectorset" => "Vector set".to_owned(),
        _ => group[..1].to_uppercase() + &group[1..],
    }
}

fn command_description(command: &Command) -> String {
    // Summaries are plain text, in which these characters must not start HTML or emphasis.
    let mut description = command.summary.replace('<', "&lt;").replace('*', "\\*");
    if command.internal {
        description += " *For internal use.*";
    }
    if let Some(deprecated) = command.deprecated {
        description += &format!(" *Deprecated*, replaced by {}.", deprecated.replaced_by);
    }
    description
}

fn command_usage(command: &Command) -> String {
    let name = command.full_name.replace('|', " ").to_uppercase();
    let arguments = arguments_of(command).unwrap();
    if arguments.is_empty() {
        return format!("**{name}**");
    }
    format!("**{name}** `{}`", join_arguments(&arguments, " "))
}

fn join_arguments(arguments: &[Argument], separator: &str) -> String {
    arguments.iter().map(argument_usage).collect::<Vec<_>>().join(separator)
}

/// Formats an argument in the notation of the Redis documentation.
fn argument_usage(argument: &Argument) -> String {
    let token = argument.token.map(|token| if token.is_empty() { "\"\"" } else { token });
    let is_bare_optional = argument.optional && token.is_none() && !argument.multiple;
    let value = match argument.kind {
        ArgumentType::PureToken => String::new(),
        ArgumentType::OneOf if is_bare_optional => join_arguments(&argument.arguments, " | "),
        ArgumentType::OneOf => format!("<{}>", join_arguments(&argument.arguments, " | ")),
        ArgumentType::Block => join_arguments(&argument.arguments, " "),
        _ => argument.display.to_string(),
    };

    let mut usage = format!("{} {value}", token.unwrap_or_default()).trim().to_owned();
    if argument.multiple {
        let repeated = if argument.multiple_token || value.is_empty() { &usage } else { &value };
        usage = format!("{usage} [{repeated} ...]");
    }
    if argument.optional { format!("[{usage}]") } else { usage }
}

/// The full names of the commands that other servers have.
struct Origins {
    redis_7_2: BTreeSet<String>,
    newer_servers: [(&'static str, BTreeSet<String>); 2],
}

impl Origins {
    fn from_recordings() -> Origins {
        Origins {
            redis_7_2: recorded_commands(REDIS_7_2_COMMANDS),
            newer_servers: NEWER_COMMANDS
                .map(|(server, recording)| (server, recorded_commands(recording))),
        }
    }

    fn describe(&self, command: &Command) -> String {
        let is_native = engine::module::all()
            .iter()
            .any(|module| module.is_native() && module.groups.contains(&command.group.name()));
        let is_after_recordings = matches!(command.since, "8.10.0" | "8.12.0");
        if self.redis_7_2.contains(command.full_name) || is_after_recordings || is_native {
            return format!("Redis {}", command.since);
        }
        // The recorded servers had no modules loaded.
        if engine::module::all().iter().any(|module| module.groups.contains(&command.group.name()))
        {
            return "Redis 8 module".to_owned();
        }

        let mut servers = Vec::new();
        for (server, names) in &self.newer_servers {
            if names.contains(command.full_name) {
                servers.push(*server);
            }
        }
        if servers.is_empty() { "**redis-rust only**".to_owned() } else { servers.join(", ") }
    }
}

fn recorded_commands(recording: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in recording.lines() {
        let command: Value = serde_json::from_str(line).unwrap();
        let subcommands = command["subcommands"].as_array().into_iter().flatten();
        for description in subcommands.chain([&command]) {
            names.insert(description["name"].as_str().unwrap().to_owned());
        }
    }
    names
}
