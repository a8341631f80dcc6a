//! The program as a separate process, for tests of signals, crashes, the server log and the exit
//! code.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::{Client, wait_until};

/// The binary under test.
pub const PATH: &str = env!("CARGO_BIN_EXE_redis-rust");

/// The longest wait for the program to start, reply or end. A debug build needs a long time to read
/// its symbols for a crash report. Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns a port that is free now. Another process can still take it.
pub fn free_port() -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    listener.local_addr().expect("an address").port()
}

/// A running program. Dropping this value kills the program.
pub struct Program {
    child: Child,
    address: SocketAddr,
}

impl Program {
    /// Starts the program in `dir`, with the log file `log`, and waits until it replies.
    pub fn start(dir: &Path, directives: &[&str]) -> Program {
        Program::start_with(None, dir, directives)
    }

    /// Like `start`, with a configuration file.
    pub fn start_from(file: &Path, dir: &Path) -> Program {
        Program::start_with(Some(file), dir, &[])
    }

    fn start_with(file: Option<&Path>, dir: &Path, directives: &[&str]) -> Program {
        let started = Instant::now();
        while started.elapsed() < PATIENCE {
            if let Some(program) = Program::try_start(file, dir, directives) {
                return program;
            }
        }
        panic!("the program does not start: {}", log_in(dir));
    }

    /// Returns `None` if the program ends, for example because another process has taken the port.
    fn try_start(file: Option<&Path>, dir: &Path, directives: &[&str]) -> Option<Program> {
        let port = free_port();
        let child = Command::new(PATH)
            .args(file)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--logfile", "log", "--dir"])
            .arg(dir)
            .args(directives)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the program runs");
        let mut program = Program { child, address: (Ipv4Addr::LOCALHOST, port).into() };
        while !program.answers() {
            if program.child.try_wait().expect("a state").is_some() {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Some(program)
    }

    /// Whether this process replies. A connection alone proves nothing: another process that the
    /// test starts may have inherited the listener of `free_port`.
    fn answers(&self) -> bool {
        let process = format!("process_id:{}\r\n", self.id());
        self.try_ask("INFO server\r\nQUIT\r\n").is_some_and(|reply| reply.contains(&process))
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A new connection.
    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }

    /// Sends requests and reads until the connection ends or is reset.
    pub fn ask(&self, requests: &str) -> String {
        let mut reply = None;
        wait_until("a process listens", || {
            reply = self.try_ask(requests);
            reply.is_some()
        });
        reply.unwrap_or_default()
    }

    /// Like `ask`, but returns `None` if no process listens.
    fn try_ask(&self, requests: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.address).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        let mut reply = Vec::new();
        // A process that ends may reset the connection. Replies before the reset are valid.
        let _ = stream.write_all(requests.as_bytes());
        let _ = stream.read_to_end(&mut reply);
        Some(String::from_utf8_lossy(&reply).into_owned())
    }

    /// Sends a signal to the program. `name` is the name without SIG.
    pub fn signal(&self, name: &str) {
        signal(name, self.id());
    }

    /// Kills the program with SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill().expect("a process");
        self.child.wait().expect("its end");
    }

    /// Whether the program still runs.
    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("a state").is_none()
    }

    /// Waits until the program ends.
    #[track_caller]
    pub fn end(&mut self) -> ExitStatus {
        end(&mut self.child)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The server log of the program that runs in `dir`.
pub fn log_in(dir: &Path) -> String {
    fs::read_to_string(dir.join("log")).unwrap_or_default()
}

/// Sends a signal to a process. `name` is the name without SIG.
pub fn signal(name: &str, process: u32) {
    let kill = Command::new("kill").args(["-s", name, &process.to_string()]).status();
    assert!(kill.expect("kill").success(), "SIG{name} cannot be sent to {process}");
}

/// Waits until a process ends. After `PATIENCE` the test fails.
#[track_caller]
pub fn end(child: &mut Child) -> ExitStatus {
    let started = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("a state") {
            return status;
        }
        assert!(started.elapsed() < PATIENCE, "process {} does not end", child.id());
        std::thread::sleep(Duration::from_millis(5));
    }
}
