//! Shared code of the benches that compare two servers: their options, their processor cores, and
//! values from `/proc`. This code must treat both servers in the same way. The client and the start
//! of a server are those of the tests.

#[path = "../../tests/common/client.rs"]
mod client;
pub mod cluster;
#[path = "../../tests/common/program.rs"]
mod program;
#[path = "../../tests/common/resp.rs"]
pub mod resp;
pub mod router;
#[path = "../../tests/common/wait.rs"]
mod wait;

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

pub use client::Client;
use program::Program;

/// The usual processor core of the servers.
pub const SERVER_CORE: usize = 0;
/// The processor core of the clients that load a server.
pub const CLIENT_CORE: usize = 1;
/// For servers that the system may move between the cores.
pub const ANY_CORE: usize = usize::MAX;

/// The longest pipeline that the benches use with redis-benchmark.
const PIPELINE_MAX: u64 = 512;

/// The result of a bench function. The error is a message for the user.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// A server program and its options.
#[derive(Clone)]
pub struct Spec {
    /// The name in the results.
    pub name: &'static str,
    /// The program.
    pub program: PathBuf,
    /// Additional options, such as `--cluster-enabled yes`.
    pub options: Vec<String>,
    /// The processor core of the server.
    pub core: usize,
    /// A library that the server loads first (LD_PRELOAD).
    pub preload: Option<PathBuf>,
}

/// A running server. Dropping this value kills the server and deletes its directory.
pub struct Server {
    program: Program,
    /// The port on 127.0.0.1.
    pub port: u16,
    dir: tempfile::TempDir,
}

impl Spec {
    /// Returns the name and the version of the program, such as `Valkey 9.1.0`.
    pub fn title(&self) -> Result<String> {
        let line =
            String::from_utf8(Command::new(&self.program).arg("--version").output()?.stdout)?;
        let version =
            line.split(' ').find_map(|word| word.strip_prefix("v=")).ok_or("no version")?;
        Ok(format!("{} {version}", line.split(' ').next().unwrap_or_default()))
    }

    /// Starts the server. A cluster node gets all slots.
    pub fn start(&self) -> Result<Server> {
        let server = self.launch()?;
        server.own_all_slots()?;
        Ok(server)
    }

    /// Starts the server on its core, and waits for its first reply. Persistence is off unless the
    /// options enable it.
    pub fn launch(&self) -> Result<Server> {
        let dir = tempfile::tempdir()?;
        let program = self.run(dir.path(), None)?;
        Ok(Server { port: program.port, program, dir })
    }

    /// Ends a server with SIGTERM, and starts it again with its port and its files.
    pub fn restart(&self, server: &mut Server) -> Result<()> {
        server.program.signal("TERM");
        server.program.end();
        server.program = self.run(server.dir.path(), Some(server.port))?;
        Ok(())
    }

    /// Without a `port`, the server gets a free one.
    fn run(&self, dir: &Path, port: Option<u16>) -> Result<Program> {
        let mut command = pinned(self.core, &self.program);
        command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        let port_text = port.map(|port| port.to_string());
        let mut options = vec!["--save", "", "--appendonly", "no"];
        options.extend(port_text.iter().flat_map(|port| ["--port", port]));
        options.extend(self.options.iter().map(String::as_str));
        let is_ready = |program: &Program| {
            let address = program::loopback(port.unwrap_or(program.port));
            Client::open(address).and_then(|mut client| client.query(&["PING"])).is_ok()
        };
        let mut program = Program::launch(&mut command, dir, &options, is_ready)
            .map_err(|error| format!("{}: {error}", self.program.display()))?;
        program.port = port.unwrap_or(program.port);
        Ok(program)
    }
}

impl Server {
    pub fn address(&self) -> SocketAddr {
        self.program.address()
    }

    /// A new connection.
    pub fn client(&self) -> Result<Client> {
        Ok(Client::open(self.program.address())?)
    }

    /// Whether the server is a cluster node.
    pub fn is_cluster(&self) -> Result<bool> {
        Ok(self.client()?.info("cluster", "cluster_enabled")? == "1")
    }

    fn own_all_slots(&self) -> Result<()> {
        if !self.is_cluster()? {
            return Ok(());
        }
        let mut client = self.client()?;
        client.query(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        while !client.query(&["CLUSTER", "INFO"])?.text().contains("cluster_state:ok") {
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.program.id()
    }

    /// Resident set size, in bytes.
    pub fn rss(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024)
    }

    /// The greatest resident set size since [`Server::reset_peak_rss`], in bytes.
    pub fn peak_rss(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024)
    }

    pub fn reset_peak_rss(&self) -> Result<()> {
        // The value 5 resets the peak to the current memory.
        Ok(fs::write(format!("/proc/{}/clear_refs", self.pid()), "5")?)
    }

    /// Processor time that the server has used, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64> {
        cpu_seconds(self.pid())
    }

    /// Runs redis-benchmark with these arguments on the core of the clients.
    pub fn benchmark(&self, requests: u64, args: &[impl AsRef<OsStr>]) -> Result<Sample> {
        // redis-benchmark sometimes fails if the last pipeline has more requests than are left.
        let requests = requests.next_multiple_of(PIPELINE_MAX);
        let before = self.cpu_seconds()?;
        let output = pinned(CLIENT_CORE, &in_path("redis-benchmark")?)
            .args(["--csv", "-p", &self.port.to_string(), "-n", &requests.to_string()])
            .args(args)
            .output()?;
        let cpu_us = (self.cpu_seconds()? - before) * 1e6 / requests as f64;
        let csv = String::from_utf8_lossy(&output.stdout);
        let rate = csv.lines().rfind(|line| !line.starts_with("\"test\"")).unwrap_or_default();
        let rate = rate.split("\",\"").nth(1).and_then(|field| field.parse().ok());
        let failed =
            || format!("redis-benchmark: {csv}{}", String::from_utf8_lossy(&output.stderr));
        Ok(Sample { requests_per_s: rate.ok_or_else(failed)?, cpu_us })
    }

    /// Returns `used_memory` when it no longer changes. Servers resize tables in the background.
    pub fn settled_memory(&self) -> Result<u64> {
        let mut client = self.client()?;
        let (mut last, mut same) = (0, 0);
        while same < 5 {
            std::thread::sleep(Duration::from_millis(100));
            let used: u64 = client.info("memory", "used_memory")?.parse()?;
            same = if used.abs_diff(last) < 4096 { same + 1 } else { 0 };
            last = used;
        }
        Ok(last)
    }
}

/// The result of one run of a load.
#[derive(Clone, Copy)]
pub struct Sample {
    /// The throughput.
    pub requests_per_s: f64,
    /// The processor time of the server for each request, in microseconds.
    pub cpu_us: f64,
}

/// Returns the median of the values.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => values[middle],
        _ => (values[middle - 1] + values[middle]) / 2.0,
    }
}

/// Returns the processor time of all threads of a process, in seconds. It comes from the scheduler,
/// because clock ticks are too inexact for idle nodes.
pub fn cpu_seconds(pid: u32) -> Result<f64> {
    cpu_seconds_of(pid, |_| true)
}

/// Like [`cpu_seconds`], but only for the threads whose ID passes `counts`.
pub fn cpu_seconds_of(pid: u32, counts: impl Fn(u32) -> bool) -> Result<f64> {
    let mut nanoseconds = 0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?;
        if !counts(thread.file_name().to_string_lossy().parse()?) {
            continue;
        }
        // The thread may have just ended.
        let Ok(stat) = fs::read_to_string(thread.path().join("schedstat")) else { continue };
        let on_cpu = stat.split_whitespace().next().ok_or("unexpected schedstat")?;
        nanoseconds += on_cpu.parse::<u64>()?;
    }
    Ok(nanoseconds as f64 / 1e9)
}

/// The number of cores available when this process started.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |n| n.get()));

/// Pins the calling thread to the clients' core, so that it does not compete with the server. New
/// threads inherit the core.
pub fn run_as_client() -> Result<()> {
    if *CORES > CLIENT_CORE {
        let mut cores = nix::sched::CpuSet::new();
        cores.set(CLIENT_CORE)?;
        nix::sched::sched_setaffinity(nix::unistd::Pid::from_raw(0), &cores)?;
    }
    Ok(())
}

/// Creates a command that runs on `core`, or on any core if the machine has too few cores.
pub fn pinned(core: usize, program: &Path) -> Command {
    if *CORES <= core.max(CLIENT_CORE) {
        return Command::new(program);
    }
    let mut command = Command::new("taskset");
    command.args(["-c", &core.to_string()]).arg(program);
    command
}

/// Finds `program` in the directories of `PATH`. Returns `program` itself if it is a path.
pub fn in_path(program: &str) -> Result<PathBuf> {
    let path = Path::new(program);
    if program.contains('/') && path.exists() {
        return Ok(path.to_path_buf());
    }
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&dirs).map(|dir| dir.join(program)).find(|p| p.is_file());
    Ok(found.ok_or_else(|| format!("no {program} in PATH"))?)
}

/// The arguments of a bench.
pub struct Arguments {
    /// Our binary, then theirs.
    pub specs: [Spec; 2],
    /// The bench's own options with their values, in the given order.
    pub own: Vec<(String, String)>,
}

/// Options for one of the two servers.
const SIDES: [&str; 4] = ["--ours", "--theirs", "--ours-options", "--theirs-options"];

/// Parses the command line. `--ours PATH` and `--theirs PATH` select the programs. `--ours-options`
/// and `--theirs-options` pass options to one server. Options after `--` go to both servers. `own`
/// lists the bench's own `--KEY VALUE` options. Ignores `--bench`, which cargo adds.
pub fn arguments(ours: &str, own: &[&str], usage: &str) -> Result<Arguments> {
    // Cargo adds `--bench` at the end, even after `--`.
    let mut given = std::env::args().skip(1).filter(|arg| arg != "--bench");
    let (mut ours, mut theirs) = (ours.to_string(), "redis-server".to_string());
    let (mut options, mut rest) = (Vec::new(), Vec::new());
    let mut own_options = [Vec::new(), Vec::new()];
    let words = |text: &str| text.split_whitespace().map(str::to_string).collect::<Vec<_>>();
    while let Some(arg) = given.next() {
        match arg.as_str() {
            "--" => options = given.by_ref().collect(),
            "-h" | "--help" => {
                println!("{usage}");
                std::process::exit(0);
            }
            key if SIDES.contains(&key) || own.contains(&key) => {
                let value = given.next().ok_or_else(|| format!("{key} needs a value\n{usage}"))?;
                match key {
                    "--ours" => ours = value,
                    "--theirs" => theirs = value,
                    "--ours-options" => own_options[0] = words(&value),
                    "--theirs-options" => own_options[1] = words(&value),
                    _ => rest.push((arg, value)),
                }
            }
            _ => return Err(format!("unknown option {arg}\n{usage}").into()),
        }
    }
    let [of_ours, of_theirs] = own_options;
    let spec = |name, program: &str, own: Vec<String>| -> Result<Spec> {
        let options = own.into_iter().chain(options.iter().cloned()).collect();
        Ok(Spec { name, program: in_path(program)?, options, core: SERVER_CORE, preload: None })
    };
    let specs = [spec("ours", &ours, of_ours)?, spec("theirs", &theirs, of_theirs)?];
    Ok(Arguments { specs, own: rest })
}
