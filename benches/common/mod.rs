//! Shared code of the benches that compare two servers: servers as child processes, a small client,
//! a fast loader, and values from `/proc`. This code must treat both servers in the same way.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The usual processor core of the servers.
pub const SERVER_CORE: usize = 0;
/// The processor core of the clients that load a server.
pub const CLIENT_CORE: usize = 1;

/// The longest wait for a server to start. Some servers load a big snapshot.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of commands that the loader sends before it reads their replies. More commands could fill
/// the socket buffers.
const LOAD_BATCH: usize = 512;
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

/// Returns a free port whose bus port is free, too. The port is below those that the system uses
/// for outgoing connections. Otherwise a client that connects before the server listens could
/// connect to itself.
fn free_port() -> Result<u16> {
    let first = 20_000 + std::process::id() as u16 % 1000;
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let port = (first..first + 1000).find(|port| is_free(port) && is_free(&(port + 10_000)));
    Ok(port.ok_or("no port is free")?)
}

/// A running server. Dropping this value kills the server and deletes its directory.
pub struct Server {
    child: Child,
    /// The port on 127.0.0.1.
    pub port: u16,
    _dir: tempfile::TempDir,
}

impl Spec {
    /// Starts the server. A cluster node gets all slots.
    pub fn start(&self) -> Result<Server> {
        let server = self.launch()?;
        server.own_all_slots()?;
        Ok(server)
    }

    /// Starts the server on its core, and waits for its first reply. Persistence is off unless the
    /// options enable it.
    pub fn launch(&self) -> Result<Server> {
        self.launch_at(free_port()?)
    }

    /// Like `launch`, on a port that must be free.
    pub fn launch_at(&self, port: u16) -> Result<Server> {
        let dir = tempfile::tempdir()?;
        let log = dir.path().join("log");
        let started = Instant::now();
        let mut child = pinned(self.core, &self.program)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(["--appendonly", "no", "--dir"])
            .arg(dir.path())
            .args(&self.options)
            .envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)))
            .stdin(Stdio::null())
            .stdout(fs::File::create(&log)?)
            .stderr(fs::File::create(dir.path().join("errors"))?)
            .spawn()
            .map_err(|e| format!("{}: {e}", self.program.display()))?;
        while Client::connect(port).and_then(|mut c| c.ask(&["PING"])).is_err() {
            let ended = child.try_wait()?;
            if ended.is_some() || started.elapsed() > START_TIMEOUT {
                let _ = child.kill();
                let messages =
                    fs::read_to_string(&log)? + &fs::read_to_string(dir.path().join("errors"))?;
                return Err(format!("{} did not start: {messages}", self.program.display()).into());
            }
            std::thread::sleep(Duration::from_micros(200));
        }
        Ok(Server { child, port, _dir: dir })
    }
}

impl Server {
    /// A new connection.
    pub fn client(&self) -> Result<Client> {
        Ok(Client::connect(self.port)?)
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
        client.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"])?;
        while !client.ask(&["CLUSTER", "INFO"])?.contains("cluster_state:ok") {
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Resident set size, in bytes.
    pub fn rss(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:")).ok_or("no VmRSS")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024)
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

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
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

/// One blocking connection.
pub struct Client {
    stream: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Client {
    /// Connects to a server of this machine.
    pub fn connect(port: u16) -> io::Result<Client> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        let reader = BufReader::with_capacity(1 << 16, stream.try_clone()?);
        Ok(Client { stream, reader })
    }

    /// Sends one command and returns its reply as text. Each element of an array is on its own
    /// line. An error reply is returned as an error.
    pub fn ask(&mut self, args: &[&str]) -> io::Result<String> {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        Ok(String::from_utf8_lossy(&self.ask_bytes(&args)?).into_owned())
    }

    /// Works like `ask`, but the arguments and the reply may contain any bytes.
    pub fn ask_bytes(&mut self, args: &[&[u8]]) -> io::Result<Vec<u8>> {
        let mut request = Vec::new();
        encode(&mut request, args);
        self.stream.write_all(&request)?;
        self.reply()
    }

    /// The value of a field of INFO.
    pub fn info(&mut self, section: &str, field: &str) -> Result<String> {
        let info = self.ask(&["INFO", section])?;
        let prefix = format!("{field}:");
        let line = info.lines().find_map(|line| line.strip_prefix(&prefix));
        Ok(line.ok_or_else(|| format!("no {field} in INFO {section}"))?.trim().to_string())
    }

    /// Sends `count` commands in long pipelines, and checks that no reply is an error. `command`
    /// encodes one command.
    pub fn load(&mut self, count: u64, command: impl Fn(u64, &mut Vec<u8>)) -> io::Result<()> {
        let (mut sent, mut request) = (0, Vec::new());
        while sent < count {
            let batch = (count - sent).min(LOAD_BATCH as u64);
            request.clear();
            (sent..sent + batch).for_each(|i| command(i, &mut request));
            self.stream.write_all(&request)?;
            for _ in 0..batch {
                self.reply()?;
            }
            sent += batch;
        }
        Ok(())
    }

    /// Sends encoded requests, and checks that the server answers with exactly these `replies`.
    pub fn exchange(&mut self, requests: &[u8], mut replies: &[u8]) -> io::Result<()> {
        self.stream.write_all(requests)?;
        while !replies.is_empty() {
            let got = self.reader.fill_buf()?;
            let bad = || io::Error::other(format!("unexpected reply \"{}\"", got.escape_ascii()));
            replies = replies.strip_prefix(got).filter(|_| !got.is_empty()).ok_or_else(bad)?;
            self.reader.consume(self.reader.buffer().len());
        }
        Ok(())
    }

    fn reply(&mut self) -> io::Result<Vec<u8>> {
        let mut line = String::new();
        self.reader.read_line(&mut line)?;
        let line = line.trim_end();
        let bad = || io::Error::other(format!("unexpected reply {line:?}"));
        let rest = line.get(1..).ok_or_else(bad)?;
        match line.as_bytes()[0] {
            b'+' | b':' => Ok(rest.into()),
            b'$' | b'*' if rest == "-1" => Ok(Vec::new()),
            b'$' => {
                let mut body = vec![0; rest.parse::<usize>().map_err(|_| bad())? + 2];
                self.reader.read_exact(&mut body)?;
                body.truncate(body.len() - 2);
                Ok(body)
            }
            b'*' => {
                let count = rest.parse::<usize>().map_err(|_| bad())?;
                let items: io::Result<Vec<Vec<u8>>> = (0..count).map(|_| self.reply()).collect();
                Ok(items?.join(&b'\n'))
            }
            _ => Err(bad()),
        }
    }
}

/// Appends a command in the protocol's multibulk form.
pub fn encode(out: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        let arg = arg.as_ref();
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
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
