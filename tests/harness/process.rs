//! Any server as a child process.

use std::io::{self, Seek};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut, Range};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use socket2::{Domain, Socket, Type};

use super::client::{Client, unless_reset};
use super::wait::{poll, wait_for};

/// The longest wait for a program to start, reply or end. A bench loads big snapshots, and a debug
/// build needs a long time to read its symbols for a crash report.
const PATIENCE: Duration = Duration::from_secs(120);

/// These ports and their bus ports lie below the ports that the system chooses for port 0 and for
/// outgoing connections. So no other socket takes one of them by chance.
const PORTS: Range<u16> = 20_000..22_700;
const BUS_OFFSET: u16 = 10_000;

/// Returns a free port whose bus port is free, too. Each call returns another port.
pub fn free_port() -> u16 {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    // Processes that run at the same time begin at different ports.
    let first = std::process::id() as usize * 101;
    let next = |_| (first + CALLS.fetch_add(1, Ordering::Relaxed)) % PORTS.len();
    let mut ports = PORTS.map(next).map(|index| PORTS.start + index as u16);
    ports.find(|&port| is_free(port) && is_free(port + BUS_OFFSET)).expect("a port is free")
}

/// The socket does not listen. A child process that another thread starts keeps a copy of the
/// socket for a moment, and a copy of a listener would block the port.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    // On macOS, the option would hide a server that listens on all addresses.
    socket.set_reuse_address(cfg!(target_os = "linux")).expect("an option");
    socket.bind(&loopback(port).into()).is_ok()
}

/// The address of a port on this host.
pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Any child process. Dropping this value kills the process, and its group if it has its own.
pub struct ChildProcess {
    child: Child,
    has_own_group: bool,
}

impl ChildProcess {
    /// Starts a command in our process group, so that Ctrl-C ends it too.
    pub fn spawn(command: &mut Command) -> io::Result<ChildProcess> {
        match command.spawn() {
            Ok(child) => Ok(ChildProcess { child, has_own_group: false }),
            Err(error) => Err(io::Error::new(error.kind(), format!("{command:?}: {error}"))),
        }
    }

    /// Starts a command in its own process group, so that its children end with it.
    pub fn spawn_group(command: &mut Command) -> io::Result<ChildProcess> {
        let mut process = ChildProcess::spawn(command.process_group(0))?;
        process.has_own_group = true;
        Ok(process)
    }

    /// Returns the process ID.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid(), signal)?)
    }

    /// Returns the exit status, or `None` if the process still runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process is our child")
    }
}

impl Deref for ChildProcess {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for ChildProcess {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // Once the child has been reaped, its ID may belong to an unrelated process.
        if self.has_own_group && self.exit_status().is_none() {
            let _ = kill_process_group(self.pid(), Signal::KILL);
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A running server. Dropping this value kills the process.
pub struct Process {
    pub child: ChildProcess,
    /// The port for clients.
    pub port: u16,
}

impl Process {
    /// Starts a command as it is, and does not wait for it.
    pub fn spawn(command: &mut Command, port: u16) -> io::Result<Process> {
        Ok(Process { child: ChildProcess::spawn(command)?, port })
    }

    /// Starts any server on a free port with its files in `dir`, and waits until it `is_ready`. If
    /// the server ends before, the error contains its output.
    pub fn launch(
        command: &mut Command,
        dir: &Path,
        options: &[&str],
        is_ready: impl Fn(&Process) -> bool,
    ) -> io::Result<Process> {
        let (port, mut output) = (free_port(), tempfile::tempfile()?);
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir"]).arg(dir);
        command.args(options).stdin(Stdio::null());
        command.stdout(output.try_clone()?).stderr(output.try_clone()?);
        let mut program = Process::spawn(command, port)?;
        let outcome = poll(PATIENCE, || match is_ready(&program) {
            true => Some(true),
            false => (!program.is_running()).then_some(false),
        });
        if outcome == Some(true) {
            return Ok(program);
        }
        output.rewind()?;
        Err(io::Error::other(format!("no start: {}", io::read_to_string(output)?)))
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        loopback(self.port)
    }

    /// A new connection.
    pub fn connect(&self) -> Client {
        Client::connect(self.address())
    }

    /// Waits until the process listens, sends requests, and reads until the connection ends.
    pub fn ask(&self, requests: &str) -> String {
        wait_for("a process listens", || exchange(self.address(), requests))
    }

    /// Sends a signal to the process. `name` is the name without SIG.
    pub fn signal(&self, name: &str) {
        signal(name, self.id());
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().expect("a process");
        self.child.wait().expect("its end");
    }

    /// Whether the process still runs.
    pub fn is_running(&mut self) -> bool {
        self.child.exit_status().is_none()
    }

    /// Waits until the process ends.
    #[track_caller]
    pub fn end(&mut self) -> ExitStatus {
        poll(PATIENCE, || self.child.exit_status()).expect("the program ends")
    }
}

/// Sends requests on a new connection, and reads until it ends. Returns `None` if nothing listens.
pub fn exchange(address: SocketAddr, requests: &str) -> Option<String> {
    let mut client = Client::open(address).ok()?;
    unless_reset(client.input.get_ref().set_read_timeout(Some(PATIENCE))).expect("a timeout");
    // A process that ends may reset the connection.
    let _ = client.try_send(requests.as_bytes());
    Some(client.rest())
}

/// Sends a signal to a process. `name` is the name without SIG.
pub fn signal(name: &str, process: u32) {
    let kill = Command::new("kill").args(["-s", name, &process.to_string()]).status();
    assert!(kill.expect("kill").success(), "SIG{name} cannot be sent to {process}");
}
