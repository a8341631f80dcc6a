//! The contracts that both systems keep. On Linux, the tests also cover `posix.rs`.

use std::fs::{self, File};
use std::io::{ErrorKind, IoSlice, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::{ptr, slice};

use socket2::Domain;

use super::*;
use crate::io::clock;
use crate::io::disk::Advice;

#[test]
fn new_and_accepted_sockets_do_not_block() {
    for open in [stream_socket, posix::stream_socket] {
        assert!(open(Domain::IPV4).unwrap().nonblocking().unwrap());
    }

    for accept in [accept, posix::accept] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, peer) = accept(&listener.into()).unwrap();
        assert!(socket.nonblocking().unwrap());
        assert_eq!(peer.as_socket(), client.local_addr().ok());

        set_user_timeout(&socket, Duration::from_secs(60)).unwrap();
        set_unsent_limit(&socket, 1000).unwrap();
        send(&socket, &[IoSlice::new(b"a"), IoSlice::new(b"b")]).unwrap();
        let mut received = [0; 2];
        client.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"ab");
    }
}

#[test]
fn a_listener_blocks_its_port_but_its_connections_do_not() {
    let (any, loopback) = (Ipv4Addr::UNSPECIFIED, Ipv4Addr::LOCALHOST);
    for bind in [bind_listener, posix::bind_listener] {
        for (theirs, ours) in [(any, loopback), (loopback, any), (loopback, loopback)] {
            let listener = TcpListener::bind((theirs, 0)).unwrap();
            let port = listener.local_addr().unwrap().port();
            let address = SocketAddr::from((ours, port));
            let bind_ours = || bind(&stream_socket(Domain::IPV4).unwrap(), address);
            assert_eq!(bind_ours().unwrap_err().kind(), ErrorKind::AddrInUse);

            let _client = TcpStream::connect((loopback, port)).unwrap();
            let _accepted = listener.accept().unwrap();
            drop(listener);
            bind_ours().unwrap();
        }
    }
}

#[test]
fn slices_are_truncated_at_any_byte() {
    let slices = [&b"ab"[..], b"", b"cde"].map(IoSlice::new);
    for bytes_max in 0..7 {
        let truncated = posix::truncate_slices(&slices, bytes_max);
        let bytes: Vec<u8> = truncated.iter().flat_map(|slice| slice.to_vec()).collect();
        assert_eq!(bytes, b"abcde"[..bytes_max.min(5)]);
    }
}

#[test]
fn a_file_keeps_its_identity_when_renamed_but_not_when_copied() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    let id = |name| posix::file_origin(&File::open(path(name)).unwrap()).unwrap().file;
    fs::write(path("first"), "data").unwrap();
    let original = id("first");

    fs::copy(path("first"), path("copy")).unwrap();
    fs::rename(path("first"), path("renamed")).unwrap();
    assert_eq!(id("renamed"), original);
    assert_ne!(id("copy"), original);
}

#[test]
fn a_hole_spares_the_bytes_around_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, [1; 100_000]).unwrap();
    let punched = advise(file.as_file(), Advice::PunchHole, 100, NonZeroU64::new(70_000).unwrap());

    let bytes = fs::read(&file).unwrap();
    assert_eq!((bytes[99], bytes[70_100], bytes.len()), (1, 1, 100_000));
    // Not every file system has holes.
    assert_eq!(bytes[40_000] == 0, punched.is_ok());
}

#[test]
fn a_mapping_keeps_its_bytes_when_resized() {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    for remap in [remap, posix::remap] {
        // SAFETY: `block` is always a mapping of `size` bytes. `neighbor` is a page of its own.
        unsafe {
            // The neighbor forces the first step to move the block.
            let mut size = page_bytes();
            let mut block = libc::mmap(ptr::null_mut(), 2 * size, access, kind, -1, 0).cast::<u8>();
            let neighbor = block.add(size);
            neighbor.write(u8::MAX);

            for (byte, new_size) in (1..).zip([500_000, 500_001, 70_001, 300_000, 2_000_000]) {
                block.write_bytes(byte, size);
                block = remap(block, size, new_size);
                let kept = slice::from_raw_parts(block, size.min(new_size));
                assert!(kept.iter().all(|&found| found == byte));
                size = new_size;
            }
            assert!(remap(block, size, 1 << 60).is_null());
            assert_eq!((block.read(), neighbor.read()), (5, u8::MAX));

            libc::munmap(block.cast(), size);
            libc::munmap(neighbor.cast(), page_bytes());
        }
    }
}

#[test]
fn thread_times_agree_with_the_cpu_clock() {
    while clock::thread_cpu_time_us() < 50_000 {}
    let ThreadTimes { system, user } = thread_times();
    let ratio = (system + user).as_micros() as f64 / clock::thread_cpu_time_us() as f64;
    assert!((0.1..10.0).contains(&ratio), "{ratio}");
}
