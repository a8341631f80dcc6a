//! Network namespaces and partitions.
//!
//! Each [`Host`] is a network namespace. This program runs in another one, and routes between the
//! hosts. Its clients therefore reach every host, even while the hosts cannot reach each other.
//! The namespaces have no names, so they disappear with their processes.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::{env, fmt};

use anyhow::{Context, Result, ensure};
use harness::wait::{PATIENCE, poll};

use super::process::{ChildProcess, child_command, run_tool};

/// This variable is set once the program has been restarted in its own namespace.
const INSIDE_VARIABLE: &str = "FAULTS_INSIDE_NAMESPACE";
/// A shell script that succeeds if the tools and the kernel support everything in this module.
const NETWORK_PROBE: &str = "set -e; setpriv --pdeathsig KILL nsenter --version; \
    ip link add type veth; ip rule add ipproto tcp dport 1 blackhole; \
    echo 1 > /proc/sys/net/ipv4/ip_forward";

/// The error of a scenario that cannot run on this machine, and is skipped.
#[derive(Debug)]
pub struct Unsupported(String);

impl fmt::Display for Unsupported {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the test needs namespaces, util-linux and iproute2: {}", self.0)
    }
}

impl std::error::Error for Unsupported {}

/// What a scenario needs in addition to network namespaces.
#[derive(Clone, Copy, PartialEq)]
pub enum Requirement {
    /// A private mount namespace, for volumes or for a [`HostsFile`].
    Mounts,
    /// redis-cli in the `PATH`.
    RedisCli,
}

/// Restarts this program in a new network namespace, and returns in the restarted program. Without
/// root, it also creates a user namespace.
pub fn enter_namespace(requirements: &[Requirement]) -> Result<()> {
    if env::var_os(INSIDE_VARIABLE).is_some() {
        return enable_routing();
    }

    let mut flags = vec!["--net"];
    let mut probe = NETWORK_PROBE.to_string();
    if requirements.contains(&Requirement::Mounts) {
        flags.push("--mount");
        probe += "; mount --bind /etc/hosts /etc/hosts";
    }
    if requirements.contains(&Requirement::RedisCli) {
        probe += "; redis-cli --version";
    }

    let path = format!("{}:/usr/sbin:/sbin", env::var("PATH")?);
    let mut reason = String::new();
    for user_flag in [None, Some("--map-root-user")] {
        let unshare = || {
            let mut command = Command::new("unshare");
            command.args(user_flag).args(&flags).env("PATH", &path).env(INSIDE_VARIABLE, "1");
            // Without this variable, glibc returns only one address for a name in /etc/hosts.
            command.env("RESOLV_MULTI", "on");
            command
        };

        let output = unshare().args(["sh", "-c", &probe]).output();
        let output = output.map_err(|error| Unsupported(format!("unshare: {error}")))?;
        if output.status.success() {
            return Err(unshare().arg(env::current_exe()?).args(env::args().skip(1)).exec().into());
        }
        reason = String::from_utf8_lossy(&output.stderr).trim().to_string();
    }
    Err(Unsupported(reason).into())
}

fn enable_routing() -> Result<()> {
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;

    // Reverse path filtering would turn every one-way partition into a two-way partition.
    for devices in ["all", "default"] {
        fs::write(format!("/proc/sys/net/ipv4/conf/{devices}/rp_filter"), "0")?;
    }
    Ok(())
}

/// Runs a batch of `ip` commands on a host, or on the router if `host` is `None`.
fn run_ip(host: Option<&Host>, batch: &str) -> Result<()> {
    let mut words = host.map(Host::launcher).unwrap_or_default();
    words.extend(["ip", "-batch", "-"].map(OsString::from));

    let mut child = Command::new(&words[0]).args(&words[1..]).stdin(Stdio::piped()).spawn()?;
    child.stdin.take().expect("stdin is piped").write_all(batch.as_bytes())?;
    ensure!(child.wait()?.success(), "ip rejected these commands:\n{batch}");
    Ok(())
}

/// A network namespace with one address. The first hosts get 10.0.0.2, 10.0.1.2 and so on, and no
/// address is used twice.
pub struct Host {
    /// The address of the host.
    pub ip: Ipv4Addr,
    /// An idle process that keeps the namespace alive while no server runs in it.
    holder: ChildProcess,
}

impl Host {
    /// Creates a namespace, and connects it to the router.
    pub fn create() -> Result<Host> {
        static NEXT_NUMBER: AtomicU16 = AtomicU16::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let [high, low] = number.to_be_bytes();
        let router_ip = Ipv4Addr::new(10, high, low, 1);
        let ip = Ipv4Addr::new(10, high, low, 2);

        let holder = ChildProcess::spawn_group(
            child_command("unshare").args(["--net", "sleep", "infinity"]),
        )?;
        let pid = holder.pid();
        let our_namespace = fs::read_link("/proc/self/ns/net")?;
        let new_namespace = poll(PATIENCE, || {
            let namespace = fs::read_link(format!("/proc/{pid}/ns/net")).ok();
            namespace.filter(|namespace| *namespace != our_namespace)
        });
        new_namespace.context("unshare did not create a network namespace")?;

        let host = Host { ip, holder };
        let router_side = format!(
            "link add node{number} type veth peer name eth0 netns {pid}\n\
             address add {router_ip}/24 dev node{number}\n\
             link set node{number} up\n"
        );
        let host_side = format!(
            "link set lo up\n\
             address add {ip}/24 dev eth0\n\
             link set eth0 up\n\
             route add default via {router_ip}\n"
        );
        run_ip(None, &router_side)?;
        run_ip(Some(&host), &host_side)?;
        Ok(host)
    }

    /// Returns a command prefix that runs the rest of the command line on this host.
    pub fn launcher(&self) -> Vec<OsString> {
        vec!["nsenter".into(), format!("--net=/proc/{}/ns/net", self.holder.pid()).into()]
    }

    /// Runs `work` while the host drops everything that it sends from a TCP port. Clients of that
    /// port then see neither replies nor errors.
    pub fn with_muted_port(&self, port: u16, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let rule = format!("ipproto tcp sport {port} blackhole");
        run_ip(Some(self), &format!("rule add {rule}\n"))?;
        work()?;
        run_ip(Some(self), &format!("rule del {rule}\n"))
    }
}

/// A set of routing rules that drop packets between hosts.
#[derive(Default)]
pub struct Partitions {
    rules: Vec<String>,
}

impl Partitions {
    /// Drops the packets from `senders` to `receivers`, in this direction only. With a `port`, it
    /// affects only the connections that the senders open to that port.
    pub fn block(
        &mut self,
        senders: &[Ipv4Addr],
        receivers: &[Ipv4Addr],
        port: Option<u16>,
    ) -> Result<()> {
        let filter = port.map(|port| format!("ipproto tcp dport {port}")).unwrap_or_default();

        let mut batch = String::new();
        for from in senders {
            for to in receivers {
                // Partitions may overlap, and the kernel rejects equal rules of equal priority.
                let priority = self.rules.len() + 1;
                let rule = format!("priority {priority} from {from} to {to} {filter} blackhole");
                batch += &format!("rule add {rule}\n");
                self.rules.push(rule);
            }
        }
        run_ip(None, &batch)
    }

    /// Cuts the hosts in `minority` off from the rest of `all`, in both directions.
    pub fn isolate(&mut self, minority: &[Ipv4Addr], all: &[Ipv4Addr]) -> Result<()> {
        let rest: Vec<_> = all.iter().copied().filter(|ip| !minority.contains(ip)).collect();
        self.block(minority, &rest, None)?;
        self.block(&rest, minority, None)
    }

    /// Removes all partitions.
    pub fn heal(&mut self) -> Result<()> {
        let batch: String = self.rules.drain(..).map(|rule| format!("rule del {rule}\n")).collect();
        run_ip(None, &batch)
    }
}

/// The file that this program and its children see as /etc/hosts.
pub struct HostsFile(File);

impl HostsFile {
    /// All lines have this length, so that changing one does not disturb a reader of the others.
    const LINE_BYTES: usize = 64;

    /// Creates an empty file at `path`, and mounts it over /etc/hosts.
    pub fn mount(path: &Path) -> Result<HostsFile> {
        let file = File::create(path)?;
        run_tool(Command::new("mount").arg("--bind").arg(path).arg("/etc/hosts"))?;
        Ok(HostsFile(file))
    }

    /// Replaces the line with this index. All earlier lines must have been set before.
    pub fn set_line(&self, index: usize, entry: &str) -> Result<()> {
        let line = format!("{entry:width$}\n", width = HostsFile::LINE_BYTES - 1);
        Ok(self.0.write_all_at(line.as_bytes(), (index * HostsFile::LINE_BYTES) as u64)?)
    }
}
