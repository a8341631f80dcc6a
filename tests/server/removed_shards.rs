//! The removed directive `shards`, and the data directories that it has left.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use common::program::{Program, binary, free_port};
use redis_rust::{Config, Server};

const MODES: [&[&str]; 5] = [
    &[],
    &["--appendonly", "yes"],
    &["--cluster-enabled", "yes"],
    &["--failover-group", "main", "--cluster-seeds", "127.0.0.1"],
    &["--local-cluster"],
];

/// Runs the binary in `dir`, and returns why it has refused to start.
#[track_caller]
fn refusal(dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new(binary());
    command.current_dir(dir).args(args).args(["--port", &free_port().to_string()]);
    command.stdout(Stdio::null()).stderr(fs::File::create(dir.join("../stderr")).unwrap());

    let mut program = Program::spawn(&mut command, 0).unwrap();
    assert_eq!(program.end().code(), Some(1), "{args:?}");
    fs::read_to_string(dir.join("../stderr")).unwrap()
}

/// Creates `parent/data` with these files, each of which contains its own name.
fn data_directory(parent: &Path, files: &[&str]) -> PathBuf {
    let dir = parent.join("data");
    fs::create_dir(&dir).unwrap();
    for file in files {
        let path = dir.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, file).unwrap();
    }
    dir
}

/// Returns everything below `dir`. Directories have no contents.
fn tree(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.append(&mut tree(&path));
        }
        found.insert(path.clone(), fs::read(path).ok());
    }
    found
}

#[test]
fn the_directive_is_refused_with_the_alternatives() {
    let parent = tempfile::tempdir().unwrap();
    let dir = data_directory(parent.path(), &[]);
    fs::write(dir.join("redis.conf"), "SHARDS 4\n").unwrap();

    let mut errors = vec![
        refusal(&dir, &["redis.conf"]),
        refusal(&dir, &["--local-cluster", "--shards", "2"]),
        Config::default().set("shards", "2").unwrap_err().to_string(),
        Config::default().lines("shards 2").unwrap_err().to_string(),
    ];
    for value in ["auto", "0", "1", "4"] {
        errors.push(refusal(&dir, &["--shards", value]));
    }

    for error in errors {
        for text in ["has been removed", "cluster-seeds", "standalone-port", "--local-cluster"] {
            assert!(error.contains(text), "{error}");
        }
    }
}

#[test]
fn a_directory_with_shards_is_refused_and_left_untouched() {
    let layouts: [&[&str]; 3] = [
        &["shards.lock", "shards/layout", "shards/0/nodes.conf", "shards/0/dump.rdb"],
        // The layout file has been lost.
        &["shards/0/nodes.conf", "shards/0/dump.rdb"],
        // A resharding was interrupted between its two renames.
        &["temp-reshard-old/layout", "temp-reshard-old/0/dump.rdb", "temp-reshard-new/layout"],
    ];

    for files in layouts {
        let parent = tempfile::tempdir().unwrap();
        let dir = data_directory(parent.path(), files);
        let before = tree(&dir);

        let mut errors = Vec::from_iter(MODES.map(|mode| refusal(&dir, mode)));
        for config in [Config::default().dir(&dir), Config::default().cluster(&dir)] {
            let error = Server::bind(config.unwrap().port(0)).err().expect("the node is refused");
            errors.push(error.to_string());
        }

        for error in errors {
            assert!(error.contains("The data in") && error.contains("--shards 1"), "{error}");
        }
        assert_eq!(tree(&dir), before);
    }
}

#[test]
fn leftovers_without_the_data_of_shards_are_tolerated() {
    // The last one is left by an interrupted import, while the single node's files are intact.
    let files = ["shards.lock", "shards/notes.txt", "temp-reshard-new/layout"];
    let parent = tempfile::tempdir().unwrap();
    let dir = data_directory(parent.path(), &files);

    let program = Program::start(&dir, &[]);
    program.connect().expect(&[("SET key value", "OK")]);
}
