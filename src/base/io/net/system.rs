//! The [`Net`] implementation that uses real sockets.

use std::ffi::CString;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::net::{IpAddr, Shutdown, SocketAddr, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::ptr;
use std::time::Duration;

use mio::Interest;
use mio::unix::SourceFd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use socket2::{Domain, SockAddr, Socket, Type};

use super::{
    Acceptor, Address, Established, KEEPALIVE_SECONDS_MAX, Net, Registry, Stream, Token, Transport,
};
use crate::alloc::append_at_most;
use crate::io::descriptors::OwnFile;
use crate::io::platform;

const BOTH_DIRECTIONS: Interest = Interest::READABLE.add(Interest::WRITABLE);

pub struct SystemNet;

impl Net for SystemNet {
    fn connect(&self, to: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream> {
        let socket = platform::stream_socket(Domain::for_address(to))?;
        socket.set_reuse_address(true)?;
        if let Some(source) = source {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        match socket.connect(&to.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
            _ => Ok(Stream::System(SystemSocket(socket))),
        }
    }

    fn listen(&self, at: SocketAddr, backlog: u32, mark: u32) -> io::Result<Box<dyn Acceptor>> {
        let socket = platform::stream_socket(Domain::for_address(at))?;
        if at.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        if mark != 0 {
            platform::set_mark(&socket, mark)?;
        }

        platform::bind_listener(&socket, at)?;
        socket.listen(backlog as i32)?;
        Ok(Box::new(SystemListener { socket, file: None }))
    }

    fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        avoid_nss_modules();
        Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
    }
}

/// Restricts a statically linked binary to the name services built into glibc. Otherwise glibc
/// would load the modules listed in /etc/nsswitch.conf, some of which, such as `myhostname`, crash
/// in a static binary. Call this before using a library that resolves names by itself.
#[allow(unsafe_code)]
pub fn avoid_nss_modules() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};
        use std::sync::Once;

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        static CONFIGURED: Once = Once::new();
        // SAFETY: all texts end with NUL. No lookup of a node runs at the same time, because each
        // lookup first waits for `CONFIGURED`.
        CONFIGURED.call_once(|| unsafe {
            __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr());
            __nss_configure_lookup(c"group".as_ptr(), c"files".as_ptr());
        });
    }
}

/// Listens on a Unix socket, whose file is removed when the listener is dropped. `permissions` of 0
/// keep the default. `group` is the name or the number of the file's group.
pub fn listen_unix(
    path: PathBuf,
    permissions: u32,
    group: Option<&[u8]>,
    backlog: u32,
) -> io::Result<Box<dyn Acceptor>> {
    // A killed process may have left its socket file. Then the bind would fail.
    let _ = fs::remove_file(&path);
    let socket = platform::stream_socket(Domain::UNIX)?;
    socket.bind(&SockAddr::unix(&path)?)?;
    let listener = SystemListener { socket, file: Some(OwnFile::new(path.clone())) };
    // Nobody can connect before the socket listens, so the permissions are set first.
    if let Some(group) = group {
        chown(&path, None, Some(group_id(group)?))?;
    }
    if permissions != 0 {
        fs::set_permissions(path, Permissions::from_mode(permissions))?;
    }

    listener.socket.listen(backlog as i32)?;
    Ok(Box::new(listener))
}

/// Resolves a group name or number to its ID.
#[allow(unsafe_code)]
fn group_id(group: &[u8]) -> io::Result<u32> {
    // A container may have no file with the names of groups.
    if let Some(number) = str::from_utf8(group).ok().and_then(|digits| digits.parse().ok()) {
        return Ok(number);
    }
    avoid_nss_modules();

    let name = CString::new(group)?;
    let mut entry = MaybeUninit::uninit();
    let mut found = ptr::null_mut();
    // The entry includes the names of all members.
    let mut texts = vec![0; 1 << 20];
    // SAFETY: `name` ends with NUL, and `texts` has the given length. The call leaves `found` null,
    // or fills `entry` and lets `found` point to it.
    let id = unsafe {
        let buffer = texts.as_mut_ptr();
        let bytes = texts.len();
        libc::getgrnam_r(name.as_ptr(), entry.as_mut_ptr(), buffer, bytes, &mut found);
        found.as_ref().map(|entry| entry.gr_gid)
    };
    id.ok_or_else(|| io::Error::other(format!("the group {name:?} does not exist")))
}

/// Connects to a Unix socket. Blocks while the queue of the listener is full.
pub fn connect_unix(path: &Path) -> io::Result<Established> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.connect(&SockAddr::unix(path)?)?;
    socket.set_nonblocking(true)?;
    let socket = super::Socket::over_unix(Stream::System(SystemSocket(socket)));
    let address = Address::Unix(path.to_owned());
    Ok(Established { socket, peer: address.clone(), local: address })
}

#[derive(Debug)]
struct SystemListener {
    socket: Socket,
    /// Only a Unix socket has a file.
    file: Option<OwnFile>,
}

impl Drop for SystemListener {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            file.remove();
        }
    }
}

impl Acceptor for SystemListener {
    fn accept(&self) -> io::Result<(Stream, Option<SocketAddr>)> {
        let (socket, peer) = platform::accept(&self.socket)?;
        Ok((Stream::System(SystemSocket(socket)), peer.as_socket()))
    }

    fn address(&self) -> Option<SocketAddr> {
        self.socket.local_addr().ok()?.as_socket()
    }

    fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register_readable(&self.socket, token)
    }

    fn deregister(&self, registry: &Registry) -> io::Result<()> {
        registry.system()?.deregister(&mut SourceFd(&self.socket.as_raw_fd()))
    }
}

/// A connected or connecting socket.
#[derive(Debug)]
pub struct SystemSocket(Socket);

impl Transport for SystemSocket {
    #[inline]
    fn read(&self, into: &mut Vec<u8>, max: usize) -> rustix::io::Result<usize> {
        append_at_most(into, platform::limit_read(max), |spare| {
            recv(&self.0, spare, RecvFlags::empty()).map(|((bytes, _), _)| bytes)
        })
    }

    fn peek(&self, into: &mut [u8]) -> rustix::io::Result<usize> {
        recv(&self.0, into, RecvFlags::PEEK).map(|(bytes, _)| bytes)
    }

    #[inline]
    fn write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        platform::send(&self.0, slices)
    }

    fn is_connected(&self) -> io::Result<bool> {
        if let Some(error) = self.0.take_error()? {
            return Err(error);
        }
        match self.peer_addr() {
            // A connection to an unused port of this machine may connect to itself by chance.
            Ok(peer) if self.local_addr()? == peer => Err(ErrorKind::ConnectionRefused.into()),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotConnected => Ok(false),
            // macOS reports EINVAL if the connection was refused since the check above.
            Err(error) => Err(self.0.take_error()?.unwrap_or(error)),
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()?.as_socket().ok_or(ErrorKind::Unsupported.into())
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()?.as_socket().ok_or(ErrorKind::Unsupported.into())
    }

    fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.0.shutdown(how)
    }

    fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.system()?.register(&mut SourceFd(&self.0.as_raw_fd()), token, BOTH_DIRECTIONS)
    }

    fn reregister(&self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.system()?.reregister(&mut SourceFd(&self.0.as_raw_fd()), token, BOTH_DIRECTIONS)
    }

    fn deregister(&self, registry: &Registry) -> io::Result<()> {
        registry.system()?.deregister(&mut SourceFd(&self.0.as_raw_fd()))
    }

    fn wait(&self, writing: bool, timeout: Duration) -> io::Result<()> {
        let output = if writing { PollFlags::OUT } else { PollFlags::empty() };
        // If the timeout is too long for `Timespec`, wait without a timeout.
        let timeout = Timespec::try_from(timeout).ok();
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN | output)], timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn set_delivery_timeout(&self, timeout: Duration) -> io::Result<()> {
        let pause = Duration::from_secs((timeout.as_secs() / 2).clamp(1, KEEPALIVE_SECONDS_MAX));
        let probes = socket2::TcpKeepalive::new().with_time(pause).with_interval(pause);
        platform::set_user_timeout(&self.0, timeout)?;
        self.0.set_tcp_keepalive(&probes)
    }

    fn system(&self) -> Option<&Socket> {
        Some(&self.0)
    }
}
