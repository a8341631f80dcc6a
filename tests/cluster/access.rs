//! A node with seeds and a password never has an open bus by accident.

use std::fs;
use std::path::Path;

use common::cluster::{Member, start_cluster};
use common::program::{Program, free_port, log_in};
use common::tls::Authority;
use common::{configure, wait_until};
use redis_rust::{Config, Server};

const SEEDS: (&str, &str) = ("cluster-seeds", "127.0.0.1");
const SECRET: (&str, &str) = ("cluster-secret", "a secret of the whole cluster");
const REASON: &str = "the cluster bus must be closed";

fn start(dir: &Path, text: &str, more: &[(&str, impl AsRef<[u8]>)]) -> Result<(), String> {
    let config = Config::default().port(0).cluster(dir).expect("a directory");
    let config = config.lines(text).map_err(|error| error.to_string())?;
    Server::bind(configure(config, more)).map(drop).map_err(|error| error.to_string())
}

#[test]
fn a_password_and_seeds_need_a_closed_bus() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let dir = dir.path();
    fs::write(dir.join("users.acl"), "user default on >word +@all").unwrap();
    for login in ["requirepass word", "user default off", "aclfile users.acl"] {
        let text = format!("cluster-seeds 127.0.0.1\n{login}");
        for open in [&[][..], &[SECRET, ("cluster-secret-old", "none")]] {
            assert!(start(dir, &text, open).unwrap_err().contains(REASON), "{login}");
        }
        start(dir, &text, &[SECRET]).unwrap();
        start(dir, &text, &[("cluster-allow-open-bus", "yes")]).unwrap();
        let mut certificates = authority.directives().to_vec();
        certificates.push(("tls-cluster", "yes".into()));
        start(dir, &text, &certificates).unwrap();
    }
    assert!(start(dir, "cluster-secret ''", &[SEEDS]).unwrap_err().contains("is empty"));
}

#[test]
fn no_command_leaves_only_the_bus_open() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    fs::write(&file, "").unwrap();
    let config = Config::default().port(0).cluster(dir.path()).unwrap();
    let config = config.lines("cluster-seeds 127.0.0.1\naclfile users.acl").unwrap();
    let node = common::Node::with(config);
    let mut admin = node.connect();
    fs::write(&file, "user default on >word +@all").unwrap();
    for request in [
        "CONFIG SET requirepass word",
        "ACL SETUSER default >word",
        "ACL SETUSER default off",
        "ACL LOAD",
    ] {
        assert!(admin.run(request).error().contains(REASON), "{request}");
        node.connect().expect(&[("PING", "PONG")]);
    }
    admin.expect(&[("CONFIG SET requirepass word cluster-secret 0123456789abcdef", "OK")]);
    for request in ["CONFIG SET cluster-secret ", "CONFIG SET cluster-secret-old none"] {
        assert!(admin.run(request).error().contains(REASON), "{request}");
    }
    assert_eq!(admin.run("CONFIG GET cluster-secret").items()[1].text(), "0123456789abcdef");
    admin.call(&["CONFIG", "SET", "cluster-seeds", "", "cluster-secret", ""]);
    assert!(admin.run("CONFIG SET cluster-seeds 127.0.0.1").error().contains(REASON));
}

#[test]
fn a_node_without_seeds_warns_of_its_open_bus() {
    let (dir, bus_port) = (tempfile::tempdir().unwrap(), free_port().to_string());
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus_port];
    let node = Program::start(dir.path(), &options);
    let warnings = || log_in(dir.path()).matches("the cluster bus is open").count();
    assert_eq!(warnings(), 0);
    node.connect().expect(&[
        ("CONFIG SET requirepass word", "OK"),
        ("ACL SETUSER default nopass", "OK"),
        ("ACL SETUSER default >other", "OK"),
    ]);
    wait_until("the second warning", || warnings() == 2);
}

/// With `tls-cluster`, the old value `none` stands for the certificates, and not for an open bus.
#[test]
fn a_secret_replaces_certificates_node_by_node() {
    let authority = Authority::new();
    let files = authority.directives();
    let mut settings: Vec<(&str, &str)> = files.iter().map(|(name, it)| (*name, &**it)).collect();
    settings.push(("tls-cluster", "yes"));
    let members = start_cluster(2, &[&settings[..], &[("enable-debug-command", "yes")]].concat());
    let stranger = Member::start(&[]);
    for change in ["cluster-secret 0123456789abcdef cluster-secret-old none", "cluster-secret-old "]
    {
        for member in &members {
            let mut admin = member.connect();
            admin.expect(&[(&format!("CONFIG SET {change}"), "OK")]);
            for other in &members {
                admin.expect(&[(&format!("DEBUG CLUSTERLINK KILL ALL {}", other.id()), "OK")]);
            }
            stranger.meet(member);
            let pongs = || member.cluster_info("cluster_stats_messages_pong_received");
            let before = pongs();
            wait_until("new links", || pongs() != before && members.iter().all(|it| it.sees(1)));
        }
    }
    assert_eq!(stranger.cluster_info("cluster_stats_messages_received"), "0");
}
