//! Starts servers on their processor cores, and reads their metrics from `/proc`.

use std::ffi::OsStr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, fs, thread};

use harness::Client;
use harness::process::{Process, loopback};
use harness::wait::wait_until;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::{Options, Result};

/// The longest pipeline that the benchmarks use with redis-benchmark.
const PIPELINE_MAX: u64 = 512;

/// Where a process or a thread runs.
#[derive(Clone, Copy)]
pub enum Core {
    Server,
    Client,
    /// The cores of the thread that starts it.
    Any,
}

impl Core {
    fn number(self) -> Option<usize> {
        // A thread that is pinned would count only its own core.
        static HAS_TWO: LazyLock<bool> =
            LazyLock::new(|| thread::available_parallelism().is_ok_and(|it| it.get() > 1));
        match self {
            Core::Server => HAS_TWO.then_some(0),
            Core::Client => HAS_TWO.then_some(1),
            Core::Any => None,
        }
    }

    /// Pins the calling thread. New threads inherit the core.
    pub fn enter(self) -> Result {
        let Some(number) = self.number() else { return Ok(()) };
        let mut cores = CpuSet::new();
        cores.set(number)?;
        Ok(sched_setaffinity(Pid::from_raw(0), &cores)?)
    }

    fn command(self, program: impl AsRef<OsStr>) -> Command {
        let Some(number) = self.number() else { return Command::new(program) };
        let mut command = Command::new("taskset");
        command.args(["-c", &number.to_string()]).arg(program);
        command
    }
}

/// How to start a server.
#[derive(Clone)]
pub struct Spec {
    /// The name in tables, such as `Valkey 9.1.0`.
    pub title: String,
    /// The place in tables. Our server has 0.
    pub column: usize,
    pub program: PathBuf,
    pub directives: Vec<String>,
    pub core: Core,
    /// A library for LD_PRELOAD.
    pub preload: Option<PathBuf>,
    /// Each server gets a directory in this one.
    pub parent_dir: PathBuf,
}

/// Builds the release binary as a user would, and returns its path. It cannot be a dependency of
/// the benchmarks, because Cargo provides only the library of another package.
fn build_release_binary() -> Result<String> {
    let output = Command::new(env!("CARGO"))
        .args(["build", "--release", "--message-format=json-render-diagnostics"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err("cargo cannot build the server".into());
    }

    for line in String::from_utf8(output.stdout)?.lines() {
        let message: serde_json::Value = serde_json::from_str(line)?;
        if let Some(path) = message["executable"].as_str()
            && message["target"]["name"] == "redis-rust"
        {
            return Ok(path.to_string());
        }
    }
    Err("cargo has not built the server".into())
}

impl Spec {
    pub(crate) fn parse(text: &str, column: usize, options: &Options) -> Result<Spec> {
        let (name, own) = text.split_at(text.find(" --").unwrap_or(text.len()));
        let is_ours = name == "redis-rust";
        let program = if is_ours { &build_release_binary()? } else { name };
        let output = Command::new(program).arg("--version").output();
        let line = String::from_utf8(output.map_err(|error| format!("{name}: {error}"))?.stdout)?;
        let version = line.split(' ').find_map(|word| word.strip_prefix("v="));
        let title = match line.split(' ').next().zip(version) {
            Some((maker, version)) if column > 0 && !is_ours => {
                format!("{maker} {version}{own}")
            }
            _ => text.into(),
        };
        let spec = Spec {
            title,
            column,
            program: program.into(),
            directives: Vec::new(),
            core: Core::Server,
            preload: None,
            parent_dir: options.all("dir").pop().map_or_else(env::temp_dir, PathBuf::from),
        };
        Ok(spec.with(own).with(&options.all("directives").join(" ")))
    }

    /// Whether this is the first server.
    pub fn is_ours(&self) -> bool {
        self.column == 0
    }

    /// Adds directives. A directive that is set already, as by the command line, keeps its value.
    pub fn with(&self, directives: &str) -> Spec {
        let mut spec = self.clone();
        spec.directives.splice(..0, directives.split_whitespace().map(String::from));
        spec
    }

    /// The same server on another core.
    pub fn on(&self, core: Core) -> Spec {
        Spec { core, ..self.clone() }
    }

    /// Starts a single server. A cluster node gets all slots.
    pub fn start(&self) -> Result<Server> {
        let server = self.launch()?;
        if server.is_cluster()? {
            let mut client = server.client()?;
            client.query_line("CLUSTER ADDSLOTSRANGE 0 16383")?;
            wait_until("the node serves", || {
                client.ask("CLUSTER INFO").contains("cluster_state:ok")
            });
        }
        Ok(server)
    }

    /// Starts the server. Persistence is off unless the directives enable it.
    pub fn launch(&self) -> Result<Server> {
        self.launch_in(self.new_dir()?)
    }

    /// A directory for `launch_in`.
    pub fn new_dir(&self) -> Result<TempDir> {
        Ok(tempfile::tempdir_in(&self.parent_dir)?)
    }

    /// Starts the server, and waits until it has loaded the files in `dir`.
    pub fn launch_in(&self, dir: TempDir) -> Result<Server> {
        Ok(Server { process: self.run(dir.path(), None)?, dir })
    }

    /// Ends a server with SIGTERM, and starts it again with its port and its files.
    pub fn restart(&self, server: &mut Server) -> Result {
        server.signal("TERM");
        server.process.end();
        let spec = self.with(&format!("--port {}", server.port));
        server.process = spec.run(server.dir(), Some(server.port))?;
        Ok(())
    }

    fn run(&self, dir: &Path, port: Option<u16>) -> Result<Process> {
        let mut command = self.core.command(&self.program);
        command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        let mut directives = vec!["--save", "", "--appendonly", "no"];
        directives.extend(self.directives.iter().map(String::as_str));
        let is_ready = |process: &Process| {
            let address = loopback(port.unwrap_or(process.port));
            Client::open(address).and_then(|mut client| client.query(&["PING"])).is_ok()
        };
        let mut process = Process::launch(&mut command, dir, &directives, is_ready)?;
        process.port = port.unwrap_or(process.port);
        Ok(process)
    }
}

/// A running server. Dropping this value kills the server and deletes its directory.
pub struct Server {
    process: Process,
    dir: TempDir,
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

/// The result of one run of redis-benchmark.
pub struct Sample {
    pub per_second: f64,
    /// The CPU time of the server for each request.
    pub cpu_us: f64,
}

impl Server {
    /// Starts a program with other arguments than those of Redis, such as a proxy, in `dir`.
    pub fn of_command(line: &str, port: u16, dir: TempDir) -> Result<Server> {
        let (program, args) = line.split_once(' ').unwrap_or((line, ""));
        let mut command = Core::Server.command(program);
        let process = Process::spawn(command.args(args.split(' ')).current_dir(&dir), port)?;
        harness::wait::wait_until(line, || Client::open(process.address()).is_ok());
        Ok(Server { process, dir })
    }

    /// A new connection, on which a reply may take any time.
    pub fn client(&self) -> Result<Client> {
        Ok(Client::open(self.address())?)
    }

    /// Many new connections.
    pub fn clients(&self, count: usize) -> Result<Vec<Client>> {
        (0..count).map(|_| self.client()).collect()
    }

    /// Where the server has its files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Kills the server, and keeps its files.
    pub fn into_dir(self) -> TempDir {
        self.dir
    }

    /// Whether the server is a cluster node.
    pub fn is_cluster(&self) -> Result<bool> {
        Ok(self.client()?.info("cluster", "cluster_enabled")? == "1")
    }

    /// Resident set size, in bytes.
    pub fn rss(&self) -> f64 {
        proc_bytes(&format!("{}/status", self.id()), "VmRSS:")
    }

    /// The greatest resident set size since the last call, in bytes.
    pub fn take_peak_rss(&self) -> Result<f64> {
        let peak = proc_bytes(&format!("{}/status", self.id()), "VmHWM:");
        fs::write(format!("/proc/{}/clear_refs", self.id()), "5")?;
        Ok(peak)
    }

    /// The CPU time of all threads. It comes from the scheduler, because clock ticks are too
    /// inexact for idle nodes.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
        // SAFETY: the calls only write `clock` and `time`.
        let has_failed = unsafe {
            libc::clock_getcpuclockid(self.id().cast_signed(), &mut clock) != 0
                || libc::clock_gettime(clock, &mut time) != 0
        };
        if has_failed {
            return Err("the server has ended".into());
        }
        Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
    }

    /// The CPU time of the thread that serves the clients.
    pub fn serving_seconds(&self) -> Result<f64> {
        let stat = fs::read_to_string(format!("/proc/{}/schedstat", self.id()))?;
        Ok(stat.split(' ').next().unwrap_or_default().parse::<f64>()? / 1e9)
    }

    /// Whether no thread runs or waits for a processor.
    pub fn is_idle(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.id())).into_iter().flatten();
        let mut stats = threads.flat_map(|thread| fs::read_to_string(thread?.path().join("stat")));
        !stats.any(|stat| stat.contains(") R "))
    }

    /// The number of requests that `benchmark` really sends. redis-benchmark sometimes fails if the
    /// last pipeline has more requests than are left.
    pub fn rounded(requests: u64) -> u64 {
        requests.max(1).next_multiple_of(PIPELINE_MAX)
    }

    /// Runs redis-benchmark with these arguments on the core of the clients.
    pub fn benchmark(&self, requests: u64, args: &str) -> Result<Sample> {
        self.benchmark_at(self.port, requests, args)
    }

    /// Like `benchmark`, for a port of another process that passes the requests on to this server.
    pub fn benchmark_at(&self, port: u16, requests: u64, args: &str) -> Result<Sample> {
        let requests = Server::rounded(requests);
        let before = self.cpu_seconds()?;
        let output = Core::Client
            .command("redis-benchmark")
            .args(["--csv", "-p", &port.to_string(), "-n", &requests.to_string()])
            .args(args.split(' ').filter(|word| !word.is_empty()))
            .output()?;
        let cpu_us = (self.cpu_seconds()? - before) * 1e6 / requests as f64;
        let csv = String::from_utf8_lossy(&output.stdout);
        let rate = csv.lines().rfind(|line| !line.starts_with("\"test\"")).unwrap_or_default();
        let rate = rate.split("\",\"").nth(1).and_then(|field| field.parse().ok());
        let failed =
            || format!("redis-benchmark: {csv}{}", String::from_utf8_lossy(&output.stderr));
        Ok(Sample { per_second: rate.ok_or_else(failed)?, cpu_us })
    }

    /// Returns `used_memory` when it no longer changes. Servers resize tables in the background.
    pub fn settled_memory(&self) -> Result<f64> {
        let mut client = self.client()?;
        let (mut last, mut same) = (0, 0);
        while same < 5 {
            thread::sleep(Duration::from_millis(100));
            let used: u64 = client.info("memory", "used_memory")?.parse()?;
            same = if used.abs_diff(last) < 4096 { same + 1 } else { 0 };
            last = used;
        }
        Ok(last as f64)
    }
}

/// The sum of the fields that begin with `prefix` in a file of `/proc`, in bytes. A process that
/// has ended has 0.
pub fn proc_bytes(file: &str, prefix: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{file}")).unwrap_or_default();
    let lines = text.lines().filter(|line| line.starts_with(prefix));
    1024.0
        * lines.filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok()).sum::<f64>()
}
