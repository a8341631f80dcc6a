//! Tests of the workers that write the AOF.

use std::fs;
use std::path::Path;
use std::time::Duration;

use base::io::clock::sleep;
use base::io::net::{Poll, Token};
use config::Config;

use super::*;
use crate::aof::lease::FileLeases;

fn open(dir: &Path) -> AofFiles {
    let files = AofFiles::open(&Config::default().dir(dir).expect("a directory"));
    let files = files.expect("files");
    files.make_directory().expect("a directory");
    files
}

fn start(dir: &Path, policy: AppendFsync) -> AofWriter {
    let mut files = open(dir);
    let file = files.open_incr_file().expect("a file").0;
    start_with(
        WriterStart::Complete(files, file, Box::default()),
        &mut FileLeases::default(),
        policy,
    )
}

fn start_with(files: WriterStart, leases: &mut FileLeases, policy: AppendFsync) -> AofWriter {
    let (_poll, _, waker) = Poll::open(Token(0)).expect("a poll");
    AofWriter::start(files, leases.issue(), 10, policy, &waker).expect("workers")
}

#[cfg(target_os = "linux")]
fn start_on_full_disk(dir: &Path) -> AofWriter {
    let incr_file = open(dir).path(b"appendonly.aof.1.incr.aof");
    std::os::unix::fs::symlink("/dev/full", incr_file).expect("a link");
    start(dir, AppendFsync::No)
}

/// The content of incremental file `number`.
fn incr_file(dir: &Path, number: u32) -> String {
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

/// Installs a base after `begin_incr_file`. Returns the events of both jobs.
fn finish_rewrite(writer: &AofWriter, dir: &Path) -> Vec<WriterEvent> {
    let path = dir.join("temporary");
    fs::write(&path, "base").expect("a file");
    writer.install_base(NewBase { path, format: BaseFormat::Rdb, crc32c: 0, keeps_history: false });
    let mut events = Vec::new();
    wait("the installation", || {
        events.extend(writer.take_events());
        matches!(events.last(), Some(WriterEvent::BaseInstalled(_)))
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
        assert_eq!(incr_file(dir.path(), 1), "first second");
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
fn a_new_base_replaces_all_parts_before_the_incr_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start(dir.path(), AppendFsync::Everysec);
    write(&writer, "first", 15);
    writer.begin_incr_file();
    write(&writer, "second", 21);
    let events = finish_rewrite(&writer, dir.path());
    let [WriterEvent::BaseInstalled(Ok(old))] = &events[..] else { panic!("{events:?}") };
    assert_eq!(old.len(), 1);
    assert!(writer.finish());
    assert_eq!(incr_file(dir.path(), 2), "second");
    let names: Vec<_> = open(dir.path()).parts().expect("parts").into_iter().collect();
    assert_eq!(names.iter().map(|part| part.bytes).collect::<Vec<_>>(), [4, 6]);
}

#[cfg(target_os = "linux")] // needs /dev/full
#[test]
fn bytes_are_kept_while_the_disk_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start_on_full_disk(dir.path());
    write(&writer, "kept", 14);
    wait("the error", || writer.error() == Some(WriteError::Blocked(libc::ENOSPC)));
    assert_eq!(writer.written(), 10);
    // A base would contain these bytes, so the next incr file must not have them.
    writer.begin_incr_file();
    let events = finish_rewrite(&writer, dir.path());
    let is_refused =
        matches!(events[..], [WriterEvent::IncrFileFailed(_), WriterEvent::BaseInstalled(Err(_))]);
    assert!(is_refused, "{events:?}");
    assert_eq!(writer.written(), 10);
}

#[test]
fn a_removed_file_is_an_error_until_the_next_base() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start(dir.path(), AppendFsync::Always);
    let first = dir.path().join("appendonlydir/appendonly.aof.1.incr.aof");
    fs::remove_file(first).expect("a file");
    write(&writer, "first", 15);
    wait("the error", || writer.error() == Some(WriteError::Lost(libc::ENOENT)));
    writer.begin_incr_file();
    write(&writer, "second", 21);
    wait("the write", || writer.written() == 21);
    assert_eq!((writer.synced(), writer.error().is_some()), (10, true));
    finish_rewrite(&writer, dir.path());
    wait("the sync", || writer.synced() == 21);
    assert!(writer.finish());
}

#[cfg(target_os = "linux")] // needs /dev/full
#[test]
fn unwritable_bytes_that_are_dropped_need_no_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let writer = start_on_full_disk(dir.path());
    // A change by a client of a replica does not advance the offset.
    write(&writer, "kept", 10);
    wait("the error", || writer.error().is_some());
    assert_eq!(writer.unwritten_bytes(), 4);
    writer.drop_unwritable();
    write(&writer, "more", 14);
    wait("the release", || writer.unwritten_bytes() == 0);
    assert!(writer.is_lost());
}

#[test]
fn a_writer_waits_for_earlier_workers_and_reports_a_stall() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut leases = FileLeases::default();
    let earlier = leases.issue();
    let writer =
        start_with(WriterStart::WithoutBase(open(dir.path())), &mut leases, AppendFsync::No);
    writer.begin_incr_file();
    for _ in 0..STALL_SECONDS {
        writer.tick();
    }
    let incr_file = dir.path().join("appendonlydir/temp-appendonly.aof.incr");
    assert_eq!((writer.error(), incr_file.exists()), (Some(WriteError::Stalled), false));
    drop(earlier);
    wait("the end of the stall", || writer.error().is_none());
    assert!(writer.finish());
    assert!(!incr_file.exists() && leases.have_ended());
}
