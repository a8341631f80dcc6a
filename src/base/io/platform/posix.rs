//! The functions of `macos.rs` that need nothing specific to macOS.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::ptr;
use std::time::UNIX_EPOCH;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::io::disk::{FileId, FileOrigin};

pub fn stream_socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

pub fn accept(listener: &Socket) -> io::Result<(Socket, SockAddr)> {
    let (socket, peer) = listener.accept()?;
    socket.set_nonblocking(true)?;
    Ok((socket, peer))
}

/// On BSD systems, `SO_REUSEADDR` also lets one server listen on `*:6379` and another on
/// `127.0.0.1:6379`, so local clients would silently reach the wrong one. Only identical addresses
/// still conflict, which is how we find the other server.
pub fn bind_listener(socket: &Socket, at: SocketAddr) -> io::Result<()> {
    let is_in_use = |error: &io::Error| error.kind() == ErrorKind::AddrInUse;
    match socket.bind(&at.into()) {
        Err(error) if is_in_use(&error) => {}
        result => return result,
    }

    let overlapping: IpAddr = match at.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let probe = Socket::new(Domain::for_address(at), Type::STREAM, None)?;
    if at.is_ipv6() {
        probe.set_only_v6(true)?;
    }
    probe.set_reuse_address(true)?;
    match probe.bind(&SocketAddr::new(overlapping, at.port()).into()) {
        Err(error) if is_in_use(&error) => return Err(error),
        _ => drop(probe),
    }

    socket.set_reuse_address(true)?;
    socket.bind(&at.into())
}

/// Cuts `slices` off after `bytes_max` bytes.
pub fn truncate_slices<'a>(slices: &'a [IoSlice<'a>], bytes_max: usize) -> Cow<'a, [IoSlice<'a>]> {
    let mut room = bytes_max;
    for (index, slice) in slices.iter().enumerate() {
        if slice.len() > room {
            return [&slices[..index], &[IoSlice::new(&slice[..room])]].concat().into();
        }
        room -= slice.len();
    }
    slices.into()
}

/// Nothing tells whether a volume has been mounted again, so the mount is unknown.
pub fn file_origin(file: &File) -> Option<FileOrigin> {
    let metadata = file.metadata().ok()?;
    let created = metadata.created().unwrap_or(UNIX_EPOCH);
    let since_epoch = created.duration_since(UNIX_EPOCH).unwrap_or_default();
    let born = (since_epoch.as_secs() as i64, since_epoch.subsec_nanos());
    Some(FileOrigin { file: FileId { inode: metadata.ino(), born }, mount: None })
}

/// Resizes in place where possible, and copies the bytes otherwise.
///
/// # Safety
/// `block` must be an anonymous mapping of `old_bytes`. Unless the result is null, `block` must not
/// be used again.
pub unsafe fn remap(block: *mut u8, old_bytes: usize, new_bytes: usize) -> *mut u8 {
    // The caller's sizes need not be multiples of the 16 KB pages of Apple silicon.
    let before = old_bytes.next_multiple_of(super::page_bytes());
    let after = new_bytes.next_multiple_of(super::page_bytes());
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;

    // SAFETY: `block` has `before` bytes of whole pages. Without MAP_FIXED, an address is only a
    // hint, so a new mapping never replaces another. Only `block` and new mappings are unmapped.
    unsafe {
        if after < before {
            libc::munmap(block.add(after).cast(), before - after);
        }
        if after <= before {
            return block;
        }

        let end = block.add(before).cast();
        let extension = libc::mmap(end, after - before, access, kind, -1, 0);
        if extension == end {
            return block;
        }
        if extension != libc::MAP_FAILED {
            libc::munmap(extension, after - before);
        }

        let moved = libc::mmap(ptr::null_mut(), after, access, kind, -1, 0);
        if moved == libc::MAP_FAILED {
            return ptr::null_mut();
        }
        ptr::copy_nonoverlapping(block, moved.cast(), old_bytes);
        libc::munmap(block.cast(), before);
        moved.cast()
    }
}
