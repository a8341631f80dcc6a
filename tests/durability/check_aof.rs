//! The binary under the name `redis-check-aof`: its output and exit code for good and corrupt
//! AOFs, and the repaired files.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use common::program::binary;
use common::values::from_hex;

/// Output of redis-check-aof of Redis 7.2.6. Columns: a name, the files in hex, the arguments, the
/// answer to the question, the exit code, the sizes of the files afterwards, and the output. The
/// output is edited in two ways. Where Redis prints a byte from beyond the end of a string, we
/// print 00. For an open transaction at the end of a file, Redis prints the offset of the last
/// argument. We print the offset of the file's end.
const VECTORS: &str = include_str!("../data/check-aof-7.2.tsv");

fn run(dir: &Path, args: &[&str], answer: &str) -> Output {
    let mut child = Command::new(binary())
        .arg0("redis-check-aof")
        .args(args)
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("a program");
    // The binary may end without reading the answer.
    let _ = child.stdin.take().expect("a pipe").write_all(answer.as_bytes());
    child.wait_with_output().expect("its end")
}

/// The pairs `file=value` of a column.
fn pairs(column: &str) -> impl Iterator<Item = (&str, &str)> {
    column.split(' ').filter_map(|pair| pair.split_once('='))
}

#[test]
fn files_are_checked_as_in_redis() {
    assert!(VECTORS.lines().count() > 40);
    for line in VECTORS.lines() {
        let columns: Vec<&str> = line.split('\t').collect();
        let [name, files, args, answer, code, sizes, expected] = columns[..] else {
            panic!("seven columns: {line}")
        };
        let dir = tempfile::tempdir().expect("a directory");
        for (file, bytes) in pairs(files) {
            fs::write(dir.path().join(file), from_hex(bytes)).expect("a file");
        }
        let args: Vec<&str> = args.split_whitespace().collect();
        let output = run(dir.path(), &args, answer);
        let text = String::from_utf8_lossy(&output.stdout);
        let expected = expected.replace("\\\\", "\\");
        assert_eq!(text.trim_end().replace('\n', "|"), expected, "{name}");
        assert_eq!(output.status.code(), code.parse().ok(), "{name}");
        for (file, size) in pairs(sizes) {
            let found = fs::metadata(dir.path().join(file)).expect("a file").len();
            assert_eq!(Some(found), size.parse().ok(), "{file} of {name}");
        }
    }
}

#[test]
fn an_error_in_a_manifest_is_shown_with_its_line() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("m"), "file a seq 1 type b\n!!!\n").expect("a file");
    let output = run(dir.path(), &["m"], "");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("Reading the manifest file, at line 2\n"), "{text}");
    assert!(text.contains(">>> '!!!'\n"), "{text}");
    assert!(text.contains("Invalid AOF manifest file format\n"), "{text}");
    assert_eq!(output.status.code(), Some(1));
}

/// Redis accepts an unterminated annotation, so commands appended later become part of it.
#[test]
fn an_annotation_without_an_end_is_cut_off() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("a");
    fs::write(&file, "*1\r\n$4\r\nPING\r\n#TS:17").expect("a file");
    assert_eq!(run(dir.path(), &["a"], "").status.code(), Some(1));
    assert_eq!(run(dir.path(), &["--fix", "a"], "y").status.code(), Some(0));
    assert_eq!(fs::metadata(&file).expect("a file").len(), 14);
}

/// A crash at the beginning of a rewrite leaves an empty part.
#[test]
fn a_part_before_an_empty_part_can_be_cut() {
    let dir = tempfile::tempdir().expect("a directory");
    let manifest = "file a seq 1 type i\nfile b seq 2 type i\n";
    for (name, text) in [("m", manifest), ("a", "*1\r\n$4\r\nPING\r\n*1"), ("b", "")] {
        fs::write(dir.path().join(name), text).expect("a file");
    }
    assert_eq!(run(dir.path(), &["--fix", "m"], "y").status.code(), Some(0));
    assert_eq!(fs::metadata(dir.path().join("a")).expect("a file").len(), 14);
}
