//! Tests of the threads that write the append-only file.

use std::fs;
use std::path::Path;

use super::*;
use crate::config::Config;
use crate::io::clock::sleep;

fn open(dir: &Path) -> AofFiles {
    let files = AofFiles::open(&Config::default().dir(dir).expect("a directory"));
    let files = files.expect("files");
    files.make_directory().expect("a directory");
    files
}

fn start(dir: &Path, policy: AppendFsync) -> AofWriter {
    let mut files = open(dir);
    let file = files.open_increment().expect("a file").0;
    AofWriter::start(Start::Open(files, file, Box::default()), 10, policy, || {}).expect("threads")
}

fn start_on_full_disk(dir: &Path) -> AofWriter {
    let increment = open(dir).path(b"appendonly.aof.1.incr.aof");
    std::os::unix::fs::symlink("/dev/full", increment).expect("a link");
    start(dir, AppendFsync::No)
}

/// The content of increment `number`.
fn increment(dir: &Path, number: u32) -> String {
    let name = format!("appendonlydir/appendonly.aof.{number}.incr.aof");
    fs::read_to_string(dir.join(name)).expect("a file")
}

/// Writes `text` in two pieces. `end` is the offset after it.
fn write(writer: &AofWriter, text: &'static str, end: u64) {
    let (first, second) = text.split_at(text.len() / 2);
    writer.write(vec![first.into(), second.into()], end, false, 1);
}

#[track_caller]
fn wait(what: &str, mut done: impl FnMut() -> bool) {
    let watch = Stopwatch::start();
    while !done() {
        assert!(watch.elapsed_us() < 60_000_000, "{what} has not happened in a minute");
        sleep(Duration::from_millis(1));
    }
}

/// Installs a base after `begin_increment`. Returns the events of both steps.
fn finish_rewrite(writer: &AofWriter, dir: &Path) -> Vec<Event> {
    let base = dir.join("temporary");
    fs::write(&base, "base").expect("a file");
    writer.replace_base(base, BaseFormat::Rdb, 0, false);
    let mut events = Vec::new();
    wait("both events", || {
        events.extend(writer.take_events());
        events.len() == 2
    });
    events
}

#[test]
fn bytes_go_to_the_system_and_to_the_disk() {
    for policy in [AppendFsync::Always, AppendFsync::Everysec, AppendFsync::No] {
        let dir = tempfile::tempdir().expect("a directory");
        let writer = start(dir.path(), policy);
        write(&writer, "first ", 16);
        write(&writer, "second", 22);
        wait("the write", || writer.written() == 22);
        assert_eq!(increment(dir.path(), 1), "first second");
        assert_eq!(writer.bytes(), 12);
        if policy == AppendFsync::No {
            assert_eq!(writer.synced(), 10);
            writer.set_policy(AppendFsync::Always);
        }
        wait("the sync", || writer.synced() == 22);
        assert!(writer.finish());
    }
}

#[test]
fn a_new_base_replaces_all_parts_before_the_increment() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start(dir.path(), AppendFsync::Everysec);
    write(&writer, "first", 15);
    writer.begin_increment();
    write(&writer, "second", 21);
    let events = finish_rewrite(&writer, dir.path());
    let Event::BaseReplaced(Ok(old)) = &events[1] else { panic!("{events:?}") };
    assert_eq!(old.len(), 1);
    assert!(writer.finish());
    assert_eq!(increment(dir.path(), 2), "second");
    let names: Vec<_> = open(dir.path()).parts().expect("parts").into_iter().collect();
    assert_eq!(names.iter().map(|part| part.bytes).collect::<Vec<_>>(), [4, 6]);
}

#[test]
fn bytes_are_kept_while_the_disk_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start_on_full_disk(dir.path());
    write(&writer, "kept", 14);
    wait("the error", || writer.trouble() == Some(Trouble::Blocked(libc::ENOSPC)));
    assert_eq!(writer.written(), 10);
    // A base would contain these bytes, so the next increment must not have them.
    writer.begin_increment();
    let events = finish_rewrite(&writer, dir.path());
    let refused = |event: &Event| {
        matches!(event, Event::IncrementBegun(Err(_)) | Event::BaseReplaced(Err(_)))
    };
    assert!(events.iter().all(refused), "{events:?}");
    assert_eq!(writer.written(), 10);
}

#[test]
fn a_removed_file_is_an_error_until_the_next_base() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start(dir.path(), AppendFsync::Always);
    let first = dir.path().join("appendonlydir/appendonly.aof.1.incr.aof");
    fs::remove_file(first).expect("a file");
    write(&writer, "first", 15);
    wait("the error", || writer.trouble() == Some(Trouble::Lost(libc::ENOENT)));
    writer.begin_increment();
    write(&writer, "second", 21);
    wait("the write", || writer.written() == 21);
    assert_eq!((writer.synced(), writer.trouble().is_some()), (10, true));
    finish_rewrite(&writer, dir.path());
    wait("the sync", || writer.synced() == 21);
    assert!(writer.finish());
}

#[test]
fn a_file_that_is_given_up_needs_no_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start_on_full_disk(dir.path());
    // A change by a client of a replica does not advance the offset.
    write(&writer, "kept", 10);
    wait("the error", || writer.trouble().is_some());
    assert_eq!(writer.unwritten_bytes(), 4);
    writer.give_up_if_blocked();
    write(&writer, "more", 14);
    wait("the release", || writer.unwritten_bytes() == 0);
    assert!(writer.is_lost());
}

#[test]
fn a_writer_waits_for_earlier_threads_and_reports_a_stall() {
    let dir = tempfile::tempdir().expect("a directory");
    let (release, hangs) = std::sync::mpsc::channel::<()>();
    let mut earlier = Earlier::default();
    earlier.then("hangs", move || _ = hangs.recv()).expect("a thread");
    let files = Start::After(open(dir.path()), earlier);
    let writer = AofWriter::start(files, 10, AppendFsync::No, || {}).expect("threads");
    writer.begin_increment();
    (0..STALL_SECONDS).for_each(|_| writer.tick());
    let seen = (writer.trouble(), writer.take_events().len());
    drop(release);
    assert_eq!(seen, (Some(Trouble::Stalled), 0));
    wait("the end of the stall", || writer.trouble().is_none());
    assert!(writer.finish());
    assert!(!dir.path().join("appendonlydir/temp-appendonly.aof.incr").exists());
}
