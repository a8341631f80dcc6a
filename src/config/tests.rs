//! The configuration: defaults, files, CONFIG GET, SET and REWRITE, compared with Redis 7.2.

use std::collections::BTreeSet;
use std::fs;
use std::io::empty;
use std::path::Path;

use proptest::prelude::*;

use super::password::Password;
use super::rewrite::rewrite;
use super::{
    Apply, Choice, Config, ConfigCaller, ConfigSources, DIRECTIVES, Flags, LoadError, LogLevel,
    MaxMemory, MaxmemoryPolicy, OutputClass, ReplicaOf, SavePoint, SetError, ShutdownFlags,
    absolute_path, lookup,
};

/// The answer of Redis 7.2 to CONFIG GET * (without `dir` and `logfile`), for a server whose file
/// has the directives of `STARTED_WITH`.
const DEFAULTS: &str = include_str!("../../tests/data/config-defaults-7.2.tsv");

/// The answers of Redis 8.8 and Valkey 9.1, without the directives that name a port or a directory.
const NEWER_DEFAULTS: [&str; 2] = [
    include_str!("../../tests/data/config-defaults-redis-8.8.tsv"),
    include_str!("../../tests/data/config-defaults-valkey-9.1.tsv"),
];

const STARTED_WITH: [(&str, &str); 3] =
    [("port", "7601"), ("save", ""), ("enable-debug-command", "yes")];

/// A typical configuration file.
const SAMPLE: &str = include_str!("../../tests/data/sample-redis.conf");

fn get(config: &Config, name: &str) -> String {
    let value = config.get(name).unwrap_or_else(|| panic!("no directive {name}"));
    String::from_utf8(value).unwrap()
}

fn set(config: &mut Config, pairs: &[(&str, &str)]) -> Result<Vec<(Apply, &'static str)>, String> {
    set_as(config, pairs, ConfigCaller::default())
}

fn set_as(
    config: &mut Config,
    pairs: &[(&str, &str)],
    caller: ConfigCaller,
) -> Result<Vec<(Apply, &'static str)>, String> {
    let pairs: Vec<(&[u8], &[u8])> =
        pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    let change = config.set_many(&pairs, caller).map_err(|error| error.to_string())?;
    Ok(change.reactions.iter().map(|reaction| (reaction.apply, reaction.name)).collect())
}

/// Loads lines. Returns an error with its line number, or 0 if it belongs to no line.
fn load(text: &str) -> Result<Config, (usize, String)> {
    let mut config = Config::default();
    match config.load_text(text.as_bytes()) {
        Ok(_) => Ok(config),
        Err(LoadError::Directive { line, message }) => {
            Err((line.map_or(0, |line| line.number), message.into_owned()))
        }
        Err(LoadError::File { path, message }) => {
            Err((0, format!("{}: {message}", path.display())))
        }
    }
}

fn all(config: &Config) -> Vec<(Vec<u8>, Vec<u8>)> {
    config.get_matching(&[b"*"], |_, _| true)
}

/// Directives that Redis does not have.
const OURS_ALONE: &[&str] = &[
    "maxmemory-db-policy",
    "min-replicas-to-ack",
    "change-feed-size",
    "replica-keep-data",
    "set-aside-max-size",
    "cluster-allow-unproven-election",
    "cluster-quorum-reads",
    "cluster-seeds",
    "cluster-bootstrap-nodes",
    "cluster-replicas-per-shard",
    "cluster-auto-balance",
    "cluster-name",
    "cluster-replace-lost-shards",
    "cluster-slot-migration-max-bandwidth",
    "repl-rdb-version",
    "rdb-family",
    "skip-unsupported-keys",
    "http-port",
    "http-allowed-hosts",
];

#[test]
fn defaults_match_redis() {
    let mut config = Config::default();
    for (name, value) in STARTED_WITH {
        config = config.set(name, value).unwrap();
    }
    let unlisted = ["dir", "logfile"].iter().chain(OURS_ALONE);
    let mut names: BTreeSet<String> = unlisted.map(|name| name.to_string()).collect();
    for line in DEFAULTS.lines() {
        let (name, value) = line.split_once('\t').unwrap();
        assert_eq!(get(&config, name), value, "{name}");
        names.insert(name.to_owned());
    }
    let ours: BTreeSet<String> =
        all(&config).into_iter().map(|(name, _)| String::from_utf8(name).unwrap()).collect();
    let newer = NEWER_DEFAULTS.iter().flat_map(|table| table.lines());
    let mut newer: BTreeSet<&str> = newer.map(|line| line.split_once('\t').unwrap().0).collect();
    // These are from Redis 8.10 and later, whose defaults are not recorded.
    newer.insert("backup-sealed-ttl");
    newer.extend(super::missing::TUNING.iter().map(|directive| directive.name));
    assert!(ours.is_superset(&names), "the same directives as in Redis, and our own");
    for name in ours.difference(&names) {
        assert!(newer.contains(name.as_str()), "no server has {name}");
    }

    // Tools, and Redis's test "CONFIG sanity", set every listed directive to its current value.
    // They know only those immutable directives that Redis has.
    let added = ours.difference(&names).map(String::as_str).chain(OURS_ALONE.iter().copied());
    for name in added {
        let flags = lookup(name.as_bytes()).unwrap().directive.flags;
        assert!(!flags.contains(Flags::IMMUTABLE), "{name} cannot be set, so it must be hidden");
    }
}

#[test]
fn rewriting_compares_with_replaced_defaults() {
    let mut config = Config::default();
    config.load_defaults(b"--protected-mode no --maxmemory 80%").unwrap();
    let text = |config: &Config| String::from_utf8(rewrite(b"", config, &[])).unwrap();
    assert!(!text(&config).contains("protected-mode") && !text(&config).contains("maxmemory"));
    set(&mut config, &[("protected-mode", "yes"), ("maxmemory", "0")]).unwrap();
    assert!(text(&config).contains("\nprotected-mode yes\n"));
    assert!(text(&config).contains("\nmaxmemory 0\n"));
    assert!(config.load_defaults(b"protected-mode no").is_err());
}

#[test]
fn newer_spellings_name_the_same_directives() {
    let config = load("primaryauth a\nprimaryuser b\nserver-cpulist 0\nbio-cpulist 1").unwrap();
    let older = ["masterauth", "masteruser", "server_cpulist", "bio_cpulist"];
    assert_eq!(older.map(|name| get(&config, name)), ["a", "b", "0", "1"]);
}

#[test]
fn one_note_names_the_directives_without_effect() {
    let text = "io-threads 4\nmptcp no\nport 1\narray-sparse-kmax 1\n\
                io-threads 2\nrdma-bind ::1 10.0.0.1";
    let mut config = Config::default();
    let notes = config.load_text(text.as_bytes()).unwrap();
    assert_eq!(
        Vec::from_iter(notes.iter().map(|note| note.text.as_str())),
        ["These directives have no effect here: array-sparse-kmax, io-threads, mptcp, rdma-bind"]
    );
    assert_eq!(get(&config, "io-threads"), "2");
    assert!(set(&mut config, &[("rdma-port", "1")]).unwrap_err().ends_with("not supported"));
}

#[test]
fn the_modules_of_redis_8_are_skipped_and_their_lines_stay() {
    let text = "loadmodule /usr/local/lib/redis/modules//rejson.so\nsearch-workers 4\n\
                loadmodule ./modules/redisearch/redisearch.so WORKERS 2\n";
    let mut config = Config::default();
    let notes = config.load_text(text.as_bytes()).unwrap();
    assert!(config.startup.load_modules.is_empty());
    assert!(notes[0].text.ends_with("no effect here: search-workers"), "{notes:?}");
    assert!(notes[1].text.ends_with("not loaded: redisearch.so, rejson.so"), "{notes:?}");
    assert!(rewrite(text.as_bytes(), &config, &[]).starts_with(text.as_bytes()));
}

#[test]
fn defaults_that_the_compared_server_overrides() {
    let config = Config::default();
    assert_eq!(get(&config, "port"), "6379");
    assert_eq!(get(&config, "save"), "3600 1 300 100 60 10000");
    assert_eq!(get(&config, "enable-debug-command"), "no");
    assert_eq!(get(&config, "logfile"), "");
    assert_eq!(Path::new(&get(&config, "dir")), std::env::current_dir().unwrap());
}

#[test]
fn names_are_unique_and_defaults_are_valid_values() {
    let config = Config::default();
    let mut names = BTreeSet::new();
    for directive in DIRECTIVES {
        for name in [Some(directive.name), directive.alias].into_iter().flatten() {
            assert!(names.insert(name), "{name} twice");
            assert_eq!(lookup(name.to_uppercase().as_bytes()).unwrap().name, name);
        }
        let value = directive.get(&config);
        // `replicaof` is shown as an empty string, but cannot be set to one.
        if directive.name != "replicaof" {
            let again = Config::default().set(directive.name, &value);
            assert_eq!(directive.get(&again.unwrap()), value, "{}", directive.name);
        }
    }
}

#[test]
fn values_that_are_refused() {
    let cases = include_str!("../../tests/data/config-refusals-7.2.tsv");
    for line in cases.lines().filter(|line| !line.is_empty()) {
        let [name, value, words] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line}");
        };
        let mut config = Config::default();
        let error = set(&mut config, &[(name, value)]).expect_err(line);
        assert_eq!(
            error,
            format!("CONFIG SET failed (possibly related to argument '{name}') - {words}")
        );
        assert_eq!(all(&config), all(&Config::default()), "{line} changed something");
    }
}

#[test]
fn values_as_config_get_shows_them() {
    let cases = [
        ("maxmemory", "1gb", "1073741824"),
        ("maxmemory", "1K", "1000"),
        ("maxmemory", "80%", "80%"),
        ("maxmemory", "", "0"),
        ("maxmemory", "18446744073709551615", "18446744073709551615"),
        ("maxmemory-clients", "5%", "5%"),
        ("maxmemory-clients", "10mb", "10485760"),
        ("maxmemory-policy", "ALLKEYS-lru", "allkeys-lru"),
        ("oom-score-adj", "relative", if cfg!(target_os = "linux") { "yes" } else { "" }),
        ("hz", "0", "1"),
        ("hz", "1000", "500"),
        ("save", "1 2 3 4", "1 2 3 4"),
        ("save", "", ""),
        ("shutdown-on-sigint", "now NOSAVE", "nosave now"),
        ("shutdown-on-sigterm", "default", "default"),
        ("shutdown-on-sigterm", "failover save", "save failover"),
        ("notify-keyspace-events", "KEA", "AKE"),
        ("notify-keyspace-events", "An", "A"),
        ("notify-keyspace-events", "mnx", "xnm"),
        ("latency-tracking-info-percentiles", "", ""),
        ("latency-tracking-info-percentiles", "1 99.90", "1 99.9"),
        ("oom-score-adj-values", " 1 -2000", "0 1 -2000"),
        ("replica-announce-ip", "", ""),
        ("bind", "", ""),
        ("bind", "127.0.0.1 -::1", "127.0.0.1 -::1"),
        ("rdbcompression", "NO", "no"),
        (
            "client-output-buffer-limit",
            "replica 1k 1kb 1",
            "normal 0 0 0 slave 1000 1024 1 pubsub 33554432 8388608 60",
        ),
    ];
    for (name, value, shown) in cases {
        let mut config = Config::default();
        match set(&mut config, &[(name, value)]) {
            Ok(_) => assert_eq!(get(&config, name), shown, "{name} {value}"),
            Err(error) => assert_eq!(shown, "", "{name} {value}: {error}"),
        }
    }
}

#[test]
fn several_directives_are_set_together_or_not_at_all() {
    let mut config = Config::default();
    let error = set(&mut config, &[("timeout", "5"), ("maxmemory", "x")]).unwrap_err();
    assert!(error.contains("'maxmemory'"), "{error}");
    assert_eq!(config.timeout, 0);
    let reactions =
        set(&mut config, &[("maxmemory", "1mb"), ("hz", "20"), ("timeout", "5")]).unwrap();
    assert_eq!(reactions, [(Apply::MaxMemory, "maxmemory"), (Apply::Hz, "hz")]);
    assert_eq!((config.maxmemory, config.hz, config.timeout), (MaxMemory::Bytes(1 << 20), 20, 5));
}

#[test]
fn reactions_happen_once_and_only_for_changed_values() {
    let mut config = Config::default();
    assert_eq!(set(&mut config, &[("hz", "10")]).unwrap(), []);
    let pairs = [("min-slaves-to-write", "1"), ("min-replicas-max-lag", "3")];
    assert_eq!(set(&mut config, &pairs).unwrap(), [(Apply::GoodReplicas, "min-slaves-to-write")]);
    // The certificate is loaded again even if the path is the same: the file may have changed.
    assert_eq!(
        set(&mut config, &[("tls-cert-file", "")]).unwrap(),
        [(Apply::Tls, "tls-cert-file")]
    );
}

#[test]
fn a_change_can_be_undone() {
    let mut config = Config::default();
    let before = all(&config);
    let pairs: [(&[u8], &[u8]); 2] = [(b"port", b"7"), (b"maxclients", b"9")];
    let change = config.set_many(&pairs, ConfigCaller::default()).unwrap();
    assert_eq!((config.port, config.maxclients), (7, 9));
    change.undo(&mut config);
    assert_eq!(all(&config), before);
}

#[test]
fn directives_that_cannot_be_set() {
    let mut config = Config::default();
    let refused = |name: &str, words: &str| {
        Err(format!("CONFIG SET failed (possibly related to argument '{name}') - {words}"))
    };
    assert_eq!(
        set(&mut config, &[("nothing", "1")]),
        Err("Unknown option or number of arguments for CONFIG SET - 'nothing'".to_owned())
    );
    assert_eq!(
        set(&mut config, &[("Databases", "1")]),
        refused("Databases", "can't set immutable config")
    );
    assert_eq!(set(&mut config, &[("dir", "/")]), refused("dir", "can't set protected config"));
    assert_eq!(
        set(&mut config, &[("timeout", "1"), ("TIMEOUT", "2")]),
        refused("TIMEOUT", "duplicate parameter")
    );
    // Two names of one directive do not count as a duplicate.
    set(&mut config, &[("replica-priority", "1"), ("slave-priority", "2")]).unwrap();
    assert_eq!(config.replica_priority, 2);

    let mut config = Config::default().set("enable-protected-configs", "local").unwrap();
    let local = ConfigCaller { local: true, loading: false };
    assert!(set_as(&mut config, &[("dir", "/")], ConfigCaller::default()).is_err());
    assert_eq!(
        set_as(&mut config, &[("dir", "/")], local).unwrap(),
        if get(&Config::default(), "dir") == "/" { vec![] } else { vec![(Apply::Dir, "dir")] }
    );
    assert_eq!(
        set_as(&mut config, &[("dir", "/missing")], local),
        refused("dir", "No such file or directory")
    );
    let pairs: [(&[u8], &[u8]); 1] = [(b"appendonly", b"yes")];
    let loading = ConfigCaller { local: true, loading: true };
    assert_eq!(config.set_many(&pairs, loading).unwrap_err(), SetError::Loading);
}

#[test]
fn patterns_return_each_directive_once() {
    let config = Config::default();
    let ends = |pattern: &[u8], name: &[u8]| name.ends_with(&pattern[1..]);
    let names = |patterns: &[&[u8]]| -> Vec<String> {
        let shown = config.get_matching(patterns, ends);
        shown.into_iter().map(|(name, _)| String::from_utf8(name).unwrap()).collect()
    };
    assert_eq!(names(&[b"*-priority"]), ["replica-priority", "slave-priority"]);
    assert_eq!(names(&[b"Slave-Priority", b"*-priority"]), ["Slave-Priority", "replica-priority"]);
    assert_eq!(names(&[b"nothing", b"port", b"PORT"]), ["port"]);
    assert_eq!(names(&[b"*load-delay"]), [""; 0], "patterns skip hidden directives");
    assert_eq!(names(&[b"key-load-delay"]), ["key-load-delay"]);
}

#[test]
fn a_typical_file() {
    let config = load(SAMPLE).unwrap();
    assert_eq!(config.port, 7000);
    assert_eq!(get(&config, "bind"), "127.0.0.1 -::1");
    assert_eq!(
        config.save,
        [SavePoint { seconds: 900, changes: 1 }, SavePoint { seconds: 300, changes: 10 }]
    );
    assert_eq!(config.requirepass, Password::Plain(b"a secret\xff".to_vec()));
    assert_eq!(config.masteruser.as_deref(), Some(&b"it's me"[..]));
    assert_eq!(config.maxmemory, MaxMemory::Bytes(256 << 20));
    assert_eq!(config.maxmemory_policy, MaxmemoryPolicy::AllkeysLfu);
    assert_eq!(config.replicaof, Some(ReplicaOf { host: b"::1".to_vec(), port: 6380 }));
    assert_eq!(config.client_output_buffer_limit[OutputClass::Pubsub].soft_seconds, 90);
    assert_eq!(config.client_output_buffer_limit[OutputClass::Replica].hard_bytes, 512 << 20);
    assert_eq!(config.shutdown_on_sigterm, ShutdownFlags::SAVE | ShutdownFlags::NOW);
    assert_eq!(config.unixsocketperm, 0o700);
    assert_eq!(config.startup.rename_commands.len(), 2);
    assert_eq!(config.startup.rename_commands[1].to, b"");
    assert_eq!(config.startup.users[0].words, [&b"alice"[..], b"on", b"+@all"]);
    assert_eq!(config.startup.module_configs, [(b"bf.size".to_vec(), b"1 2".to_vec())]);
}

#[test]
fn lines_that_are_refused() {
    let cases: &[(&str, usize, &str)] = &[
        ("port 1\nport \"1", 2, "Unbalanced quotes in configuration line"),
        ("\n\n# x\nport", 4, "wrong number of arguments"),
        ("port 1 2", 1, "wrong number of arguments"),
        ("port x", 1, "argument couldn't be parsed into an integer"),
        ("bogus 1", 1, "Bad directive or wrong number of arguments"),
        ("include a b", 1, "Bad directive or wrong number of arguments"),
        ("rename-command a", 1, "Bad directive or wrong number of arguments"),
        ("loadmodule", 1, "Bad directive or wrong number of arguments"),
        ("user", 1, "Bad directive or wrong number of arguments"),
        ("mod.x", 1, "Module config specified without value"),
        ("sentinel monitor", 1, "sentinel directive while not in sentinel mode"),
        ("replicaof a", 1, "wrong number of arguments"),
        ("replicaof a 65536", 1, "Invalid master port"),
        ("replicaof a x", 1, "Invalid master port"),
        ("save 900", 1, "Invalid save parameters"),
        ("save 0 1", 1, "Invalid save parameters"),
        ("notify-keyspace-events K E", 1, "wrong number of arguments"),
        (
            "cluster-enabled yes\nreplicaof a 1",
            0,
            "replicaof directive not allowed in cluster mode",
        ),
        ("logfile /missing/log", 0, "Can't open the log file: No such file or directory"),
        ("include /missing.conf", 0, "/missing.conf: No such file or directory"),
    ];
    for (text, number, words) in cases {
        let error = load(text).map(|_| ()).unwrap_err();
        assert_eq!(error, (*number, (*words).to_owned()), "{text}");
    }
}

#[test]
fn lines_that_are_accepted() {
    assert_eq!(load("PORT 1\r\nport  '2' \t\r\n").unwrap().port, 2);
    assert_eq!(get(&load("").unwrap(), "save"), "3600 1 300 100 60 10000");
    assert_eq!(get(&load("save 1 2\nsave 3 4").unwrap(), "save"), "1 2 3 4");
    assert_eq!(get(&load("save \"1 2 3 4\"").unwrap(), "save"), "1 2 3 4");
    assert_eq!(get(&load("save 1 2\nsave \"\"").unwrap(), "save"), "");
    assert_eq!(get(&load("save \"\"\nsave 1 2").unwrap(), "save"), "1 2");
    assert_eq!(get(&load("replicaof a 1\nreplicaof no one").unwrap(), "replicaof"), "");
    assert_eq!(get(&load("slaveof a 1").unwrap(), "replicaof"), "a 1");
    assert_eq!(get(&load("hz 100000").unwrap(), "hz"), "500");
    assert_eq!(get(&load("maxmemory 1gb\0garbage").unwrap(), "maxmemory"), "1073741824");
    load("list-max-ziplist-entries 1\nlua-replicate-commands yes\nsentinel\n\x0b\n").unwrap();
    let mut config = Config::default();
    config.load_text(b"cluster-enabled yes\ncluster-databases 20").unwrap();
    assert_eq!(config.databases, 20);
}

#[test]
fn the_report_of_an_invalid_line() {
    let error = Config::default().load_text(b"\n  maxmemory  lots\t\n").unwrap_err();
    assert_eq!(
        String::from_utf8(error.report()).unwrap(),
        "\n*** FATAL CONFIG FILE ERROR (Redis 8.12.0) ***\n\
         Reading the configuration file, at line 2\n\
         >>> 'maxmemory  lots'\n\
         argument must be a memory value\n"
    );
}

#[test]
fn lines_end_the_defaults_of_an_embedded_node() {
    let ended = |text: &str| {
        let startup = Config::default().lines(text).unwrap().startup;
        (startup.bind_is_set, startup.keeps_snapshots)
    };
    assert_eq!(ended("hz 5\n# save 1 1"), (false, false));
    assert_eq!(ended("BIND 0.0.0.0\n save 1 1"), (true, true));
}

#[test]
fn sources_are_read_in_order_and_files_include_files() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    fs::create_dir(dir.path().join("conf.d")).unwrap();
    let path = dir.path().display();
    write(
        "main.conf",
        &format!("dir {path}\nport 1\nhz 11\ninclude conf.d/*.conf\ninclude no*.x\n"),
    );
    write("conf.d/1.conf", "timeout 3\ntcp-keepalive 4\n");
    write("conf.d/2.conf", "timeout 5");
    let sources = ConfigSources {
        file: Some(dir.path().join("main.conf")),
        stdin: true,
        options: b"port 3".to_vec(),
    };
    let mut config = Config::default();
    let notes = config.load(&sources, &mut &b"port 2\nhz 12"[..]).unwrap();
    assert_eq!(notes[0].text, "Reading config from stdin");
    assert_eq!((config.port, config.hz, config.timeout, config.tcp_keepalive), (3, 12, 5, 4));
    assert_eq!(config.path(b"x"), dir.path().canonicalize().unwrap().join("x"));
    assert_eq!(config.startup.config_file, sources.file);

    write("self.conf", &format!("include {path}/self.conf\ninclude {path}/self.conf\n"));
    let sources =
        ConfigSources { file: Some(dir.path().join("self.conf")), ..ConfigSources::default() };
    let error = Config::default().load(&sources, &mut empty()).unwrap_err();
    assert!(error.to_string().contains("Too many included configuration files"), "{error}");
}

/// Loads lines as the server does at startup.
fn start(lines: &str) -> Result<Config, String> {
    let mut config = Config::default();
    let sources = ConfigSources { options: lines.as_bytes().to_vec(), ..ConfigSources::default() };
    let loaded = config.load(&sources, &mut empty());
    loaded.map(|_| config).map_err(|error| error.to_string())
}

#[test]
fn files_that_redis_rewrote_can_be_loaded() {
    // Redis wrote this file with DEBUG CONFIG-REWRITE-FORCE-ALL. It has every directive with its
    // default.
    let config = start(include_str!("../../tests/data/rewritten-7.2.conf")).unwrap();
    assert_eq!(config.requirepass, Password::None);
    let again = start(std::str::from_utf8(&rewrite(b"", &config, &[])).unwrap()).unwrap();
    assert_eq!(all(&again), all(&config));
}

#[test]
fn users_have_one_source_and_errors_do_not_show_passwords() {
    let error = start("aclfile users.acl\nuser alice on").map(|_| ()).unwrap_err();
    assert!(error.contains("but not both"), "{error}");
    let config = start("user alice on >secret").unwrap();
    assert_eq!(config.startup.users[0].line.text, b"user alice ...");
    assert!(start("aclfile users.acl").is_ok());
}

#[test]
fn bus_protected_mode_refuses_an_open_bus() {
    const NAME: &str = "cluster-bus-port-protected-mode";
    const SECRET: &str = "cluster-secret 0123456789abcdef";
    let protected = |lines: &str| start(&format!("cluster-enabled yes\n{NAME} yes\n{lines}"));

    let rotating = format!("{SECRET}\ncluster-secret-old none");
    for open in ["", "cluster-allow-open-bus yes", &rotating] {
        assert!(protected(open).is_err_and(|error| error.contains("bus is open")), "{open}");
    }
    for allowed in [SECRET, "tls-cluster yes", "cluster-enabled no", &format!("{NAME} no")] {
        assert!(protected(allowed).is_ok(), "{allowed}");
    }

    let mut open = start("cluster-enabled yes").unwrap();
    assert!(set(&mut open, &[(NAME, "yes")]).unwrap_err().contains("bus is open"));
    let mut closed = protected(SECRET).unwrap();
    assert!(set(&mut closed, &[("cluster-secret", "")]).unwrap_err().contains("bus is open"));
    assert!(set(&mut closed, &[("cluster-secret", ""), (NAME, "no")]).is_ok());
}

#[test]
fn missing_features_are_refused() {
    let (name, value) = ("locale-collate", "en_US.UTF-8");
    let error = start(&format!("{name} {value}")).map(|_| ()).unwrap_err();
    assert!(error.contains(name) && error.ends_with(" is not supported yet"), "{error}");
    let default = get(&Config::default(), name);
    assert!(start(&format!("{name} {value}\n{name} \"{default}\"")).is_ok(), "{name}");
    let error = set(&mut Config::default(), &[("hz", "1"), (name, value)]).unwrap_err();
    let blamed = format!("CONFIG SET failed (possibly related to argument '{name}') - ");
    assert!(error.starts_with(&blamed) && error.ends_with("supported yet"), "{error}");
}

#[test]
fn save_points_replace_included_save_points() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("base.conf");
    fs::write(&path, "save 1 1\nsave 2 2\n").unwrap();
    let include = format!("include {}", path.display());
    let save = |lines: &str| get(&start(lines).unwrap(), "save");
    assert_eq!(save(&include), "1 1 2 2");
    assert_eq!(save(&format!("{include}\nsave 900 9\nsave 300 3")), "900 9 300 3");
    assert_eq!(save(&format!("save 900 9\n{include}")), "900 9 1 1 2 2");
}

#[test]
fn options_become_lines() {
    let cases: &[(&[&str], &str)] = &[
        (&["--port", "7000"], "port \"7000\" "),
        (&["--port 7000"], "port 7000 "),
        (&["--port", "7000", "--bind", "a", "b"], "port \"7000\" \nbind \"a\" \"b\" "),
        (&["--save"], "save \"\""),
        (&["--save", "--port", "1"], "save \"\"\nport \"1\" "),
        (&["--save", "", "--port", "1"], "save \"\" \nport \"1\" "),
        (&["--requirepass", "--odd", "--port", "1"], "requirepass \"--odd\" \nport \"1\" "),
        (&["--logfile", "a \"b\"\n"], "logfile \"a \\\"b\\\"\\n\" "),
        (&["-x"], "\"-x\" "),
        (&["--hz", "-", "--port", "1"], "hz \"-\" \nport \"1\" "),
        (&["--sentinel", "--port", "1"], "sentinel \nport \"1\" "),
    ];
    let read = |args: &[&str]| {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        ConfigSources::from_args(&args, Path::new("/home/me"))
    };
    for (args, options) in cases {
        let sources = read(args);
        assert_eq!(String::from_utf8(sources.options).unwrap(), *options, "{args:?}");
        assert_eq!((sources.file, sources.stdin), (None, false));
    }
    let sources = read(&["redis.conf", "--port", "1", "-"]);
    assert_eq!(sources.file.as_deref(), Some(Path::new("/home/me/redis.conf")));
    assert!(sources.stdin);
    assert!(read(&["-", "--port", "1"]).stdin);
    assert_eq!(absolute_path(b" ../../etc/x ", Path::new("/home/me")), Path::new("/etc/x"));
}

#[test]
fn rewriting_keeps_comments_and_positions() {
    let old = "# head\nport 1\n\n\n\nsave 1 2\nsave 3 4\nslave-read-only yes\nbogus\ninclude x\n\
               timeout 1\ntimeout 2\nuser alice on\nloadmodule x\n# tail\n";
    let config = load("port 2\nsave 5 6\nmaxmemory 3mb\ntimeout 7\ndir /\nbind \"\"").unwrap();
    let users = [b"default on nopass sanitize-payload ~* &* +@all".to_vec()];
    let text = rewrite(old.as_bytes(), &config, &users);
    assert_eq!(
        String::from_utf8(text).unwrap(),
        "# head\nport 2\n\nsave 5 6\n\nreplica-read-only yes\n# ??? bogus\ninclude x\n\
         timeout 7\n\nuser default on nopass sanitize-payload ~* &* +@all\n\n# tail\n\n\
         # Generated by CONFIG REWRITE\nbind \"\"\n\
         dir \"/\"\nmaxmemory 3mb\nlatency-tracking-info-percentiles 50 99 99.9\n"
    );
}

#[test]
fn rewriting_replaces_the_whole_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.conf");
    let config = load("maxmemory 5gb").unwrap();
    config.rewrite_file(&path, &[]).unwrap();
    let first = fs::read_to_string(&path).unwrap();
    assert!(first.starts_with("# Generated by CONFIG REWRITE\n"), "{first}");
    assert!(first.contains("\nmaxmemory 5gb\n"), "{first}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file is left");
    let error = config.rewrite_file(&dir.path().join("missing/redis.conf"), &[]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
}

#[test]
fn the_builder_sets_directives_like_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::default().port(0).bind(["127.0.0.1"]).dir(dir.path()).unwrap();
    let config = config.set("cluster-enabled", "yes").unwrap();
    assert!(config.cluster_enabled && config.startup.any_port);
    assert_eq!(config.path(b"x"), dir.path().canonicalize().unwrap().join("x"));
    assert_eq!(config.path(b"/x"), Path::new("/x"));
    assert!(matches!(Config::default().set("bogus", ""), Err(SetError::Unknown(_))));
    let words: Vec<&str> = LogLevel::WORDS.iter().map(|(word, _)| *word).collect();
    assert_eq!(words, ["debug", "verbose", "notice", "warning", "nothing"]);
}

/// Generates a directive and a value. Leaves out directives that access the file system.
fn any_setting() -> impl Strategy<Value = (&'static str, Vec<u8>)> {
    let names: Vec<&str> = DIRECTIVES
        .iter()
        .map(|directive| directive.name)
        .filter(|name| !matches!(*name, "dir" | "logfile"))
        .collect();
    let value = prop_oneof![
        any::<i64>().prop_map(|n| n.to_string().into_bytes()),
        (0u32..200).prop_map(|n| n.to_string().into_bytes()),
        "[0-9]{1,3}(kb|mb|gb|%|k|)".prop_map(String::into_bytes),
        "(yes|no|local|everysec|always|absolute|swapdb|optional|clients)"
            .prop_map(String::into_bytes),
        "[0-9]{1,2} [0-9]{1,2}( [0-9]{1,2} [0-9]{1,2})?".prop_map(String::into_bytes),
        "[KEg$lshzxetdnmA]{0,6}".prop_map(String::into_bytes),
        proptest::collection::vec(1u8..=255, 0..12),
    ];
    (proptest::sample::select(names), value)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_bytes_are_read_without_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let _ = Config::default().load_text(&bytes).map_err(|error| error.report());
    }

    #[test]
    fn any_words_for_any_directive_are_read_without_panic(
        settings in proptest::collection::vec(any_setting(), 1..8),
        separator in prop_oneof![Just(" "), Just(" \""), Just(" '"), Just("  ")],
    ) {
        let lines: Vec<Vec<u8>> = settings
            .iter()
            .map(|(name, value)| [name.as_bytes(), separator.as_bytes(), value].concat())
            .collect();
        let _ = Config::default().load_text(&lines.join(&b'\n'));
    }

    #[test]
    fn a_rewritten_file_gives_the_same_configuration(
        settings in proptest::collection::vec(any_setting(), 1..12),
        old in "(port 1\n|save 1 1\n|# c\n|\n|hz 3\n|maxmemory 1\n|bind a b\n|x y\n){0,12}",
    ) {
        let mut config = Config::default();
        for (name, value) in &settings {
            if let Ok(changed) = config.clone().set(name, value) {
                config = changed;
            }
        }
        // A cluster node keeps its primary in nodes.conf.
        if config.cluster_enabled {
            config.replicaof = None;
            config.databases = 1;
        }
        let text = rewrite(old.as_bytes(), &config, &[]);
        let again = load_bytes(&text);
        for directive in DIRECTIVES {
            let (ours, theirs) = (directive.get(&config), directive.get(&again));
            // CONFIG SET splits addresses only at spaces. But a single address in a file is parsed
            // like a line again, as in Redis. So an invalid address may change.
            let plain = |b: &u8| b.is_ascii_graphic() && !b"\"'".contains(b);
            let survives = ours.contains(&b' ') || ours.iter().all(plain);
            let has_addresses = matches!(directive.name, "bind" | "rdma-bind");
            if directive.name != "replicaof" && (!has_addresses || survives) {
                prop_assert_eq!(ours, theirs, "{}", directive.name);
            }
        }
        // The second rewrite may still change the file, but the third rewrite must not.
        let twice = rewrite(&text, &again, &[]);
        prop_assert_eq!(rewrite(&twice, &load_bytes(&twice), &[]), twice);
    }
}

fn load_bytes(text: &[u8]) -> Config {
    let mut config = Config::default();
    config.load_text(text).unwrap_or_else(|error| panic!("{error}"));
    config
}

#[test]
fn flags_that_other_modules_rely_on() {
    let flags = |name: &str| lookup(name.as_bytes()).unwrap().directive.flags;
    for name in ["requirepass", "masterauth", "masteruser"] {
        assert!(flags(name).contains(Flags::SENSITIVE), "{name}");
    }
    for name in ["dir", "dbfilename"] {
        assert!(flags(name).contains(Flags::PROTECTED), "{name}");
    }
    for name in ["port", "bind", "maxclients", "loglevel"] {
        assert!(!flags(name).contains(Flags::IMMUTABLE), "{name}");
    }
}

#[test]
fn a_sharable_directive_is_harmless_and_takes_its_own_text() {
    let unfit = Flags::IMMUTABLE | Flags::SENSITIVE | Flags::PROTECTED | Flags::DENY_LOADING;
    // `dispatch/sharing/` has code for each of these.
    let special = ["requirepass", "requirepass-old", "masteruser", "masterauth", "appendonly"];
    let mut config = Config::default();
    for directive in DIRECTIVES.iter().filter(|directive| directive.flags.contains(Flags::SHARABLE))
    {
        let (name, text) = (directive.name, directive.get(&config));
        assert!(!directive.flags.intersects(unfit) || special.contains(&name), "{name}");
        assert!(!matches!(directive.apply, Some(Apply::Tls | Apply::Port | Apply::Bind)), "{name}");
        assert!(
            config.set_many(&[(name.as_bytes(), &text)], ConfigCaller::default()).is_ok(),
            "{name}"
        );
    }
}
