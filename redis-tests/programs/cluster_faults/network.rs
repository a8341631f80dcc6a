//! Each node has its own network namespace. This program has one, too, and routes between the
//! nodes. So the clients reach all nodes, even while the nodes do not reach each other. The
//! namespaces have no names, and end with their processes.

use std::fs::File;
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use harness::wait::wait_until;

use crate::Result;

/// This variable is set after the program has started again in its own namespace.
const INSIDE: &str = "CLUSTER_FAULTS_INSIDE";
/// Succeeds if the machine has all tools and all features of the kernel that the test needs.
const PROBE: &str = "set -e; setpriv --pdeathsig KILL nsenter --version; redis-cli --version; \
    ip link add type veth; ip rule add ipproto tcp dport 1 blackhole; \
    echo 1 > /proc/sys/net/ipv4/ip_forward";

/// Starts this program again in a new network namespace, unless it runs there already. A user
/// without the rights of root also needs a user namespace. [`Hosts`] needs `has_names`.
pub fn enter_namespace(has_names: bool) -> Result<()> {
    if env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    let path = format!("{}:/usr/sbin:/sbin", env::var("PATH")?);
    let mut reason = String::new();
    let mount = if has_names { "; mount --bind /etc/hosts /etc/hosts" } else { "" };
    for flags in [&["--net"][..], &["--map-root-user", "--net"]] {
        let unshare = || {
            let mut command = Command::new("unshare");
            command.args(flags).env("PATH", &path).env(INSIDE, "1");
            // Without the variable, a name in /etc/hosts may have only one address.
            command.args(has_names.then_some("--mount")).env("RESOLV_MULTI", "on");
            command
        };
        let probe = unshare().args(["sh", "-c", &format!("{PROBE}{mount}")]).output();
        let probe = probe.map_err(|error| format!("unshare (util-linux): {error}"))?;
        if probe.status.success() {
            return Err(unshare().arg(env::current_exe()?).args(env::args().skip(1)).exec().into());
        }
        reason = String::from_utf8_lossy(&probe.stderr).trim().to_string();
    }
    Err(format!("the test needs network namespaces, iproute2 and redis-cli: {reason}").into())
}

pub fn ip_of(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, node as u8, 2)
}

/// A command whose process ends when the calling thread ends, even after SIGKILL.
pub fn mortal(program: &str) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", program]).stdin(Stdio::null());
    command
}

/// Gives lines to `ip`, which is a command that runs the program ip.
fn configure(ip: &mut Command, lines: &str) -> Result<()> {
    let mut child = ip.args(["-batch", "-"]).stdin(Stdio::piped()).spawn()?;
    child.stdin.take().expect("a pipe").write_all(lines.as_bytes())?;
    if child.wait()?.success() { Ok(()) } else { Err(format!("ip refuses: {lines}").into()) }
}

pub struct Network {
    /// For each node, a process that keeps the namespace while the node does not run.
    holders: Vec<Child>,
    /// The routing rules that drop packets.
    cuts: Vec<String>,
}

impl Network {
    pub fn new(nodes: usize) -> Result<Network> {
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        // A check of the way back would turn each cut into a cut of both directions.
        for devices in ["all", "default"] {
            fs::write(format!("/proc/sys/net/ipv4/conf/{devices}/rp_filter"), "0")?;
        }
        let mut network = Network { holders: Vec::new(), cuts: Vec::new() };
        (0..nodes).try_for_each(|_| network.add().map(drop))?;
        Ok(network)
    }

    /// Returns the number of a new namespace.
    pub fn add(&mut self) -> Result<usize> {
        let node = self.holders.len();
        self.holders.push(mortal("unshare").args(["--net", "sleep", "infinity"]).spawn()?);
        let (holder, own) = (self.holders[node].id(), fs::read_link("/proc/self/ns/net")?);
        wait_until("a new namespace", || {
            fs::read_link(format!("/proc/{holder}/ns/net")).is_ok_and(|it| it != own)
        });
        let (ip, router) = (ip_of(node), format!("10.0.{node}.1"));
        let outside = format!(
            "link add node{node} type veth peer name eth0 netns {holder}\n\
             address add {router}/24 dev node{node}\nlink set node{node} up\n"
        );
        configure(&mut Command::new("ip"), &outside)?;
        let inside = format!(
            "link set lo up\naddress add {ip}/24 dev eth0\nlink set eth0 up\n\
             route add default via {router}\n"
        );
        configure(self.enter(node).arg("ip"), &inside)?;
        Ok(node)
    }

    /// Ends a namespace in which no node runs, and with it its address.
    pub fn remove(&mut self, node: usize) {
        end(&mut self.holders[node]);
    }

    /// A command that runs its arguments in the namespace of a node.
    pub fn enter(&self, node: usize) -> Command {
        let mut command = mortal("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.holders[node].id()));
        command
    }

    /// Drops the packets from some nodes to others, in this direction only. With a `port`, only the
    /// connections that the senders open to this port are cut.
    pub fn cut(&mut self, senders: &[usize], receivers: &[usize], port: Option<u16>) -> Result<()> {
        let only = port.map_or(String::new(), |port| format!("ipproto tcp dport {port}"));
        let mut lines = String::new();
        for (&from, &to) in senders.iter().flat_map(|a| receivers.iter().map(move |b| (a, b))) {
            let priority = self.cuts.len() + 1;
            let (from, to) = (ip_of(from), ip_of(to));
            self.cuts.push(format!("priority {priority} from {from} to {to} {only} blackhole"));
            lines += &format!("rule add {}\n", self.cuts[priority - 1]);
        }
        configure(&mut Command::new("ip"), &lines)
    }

    pub fn repair(&mut self) -> Result<()> {
        let lines: String = self.cuts.drain(..).map(|rule| format!("rule del {rule}\n")).collect();
        configure(&mut Command::new("ip"), &lines)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.holders.iter_mut().for_each(end);
    }
}

/// The file that this program and its nodes see as /etc/hosts.
pub struct Hosts(File);

impl Hosts {
    /// All lines are equally long, so that a change does not disturb the readers of other lines.
    const LINE_BYTES: usize = 64;

    pub fn mount(path: &Path) -> Result<Hosts> {
        let file = File::create(path)?;
        let status = Command::new("mount").arg("--bind").arg(path).arg("/etc/hosts").status()?;
        if status.success() { Ok(Hosts(file)) } else { Err("cannot mount /etc/hosts".into()) }
    }

    /// Sets a line to an address and its names. No earlier line may be missing.
    pub fn set(&self, line: usize, entry: Option<(Ipv4Addr, &str)>) -> Result<()> {
        let text = entry.map_or(String::new(), |(ip, names)| format!("{ip} {names}"));
        let text = format!("{text:0$}\n", Hosts::LINE_BYTES - 1);
        Ok(self.0.write_all_at(text.as_bytes(), (line * Hosts::LINE_BYTES) as u64)?)
    }
}

/// Kills a process, unless it has ended already.
pub fn end(process: &mut Child) {
    let _ = process.kill();
    let _ = process.wait();
}
