//! http-port: health checks, metrics, the dashboard's data, authentication, and limits for bad
//! clients.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use common::cluster::{Member, start_cluster};
use common::program::{Program, free_port};
use common::tls::Authority;
use common::{Client, PATIENCE, Reply, configure, poll, wait_until};
use redis_rust::{Config, Handle, Server};

/// The metrics that the Grafana dashboard 763 asks for, in both of its current versions.
const DASHBOARD_763: &[&str] = &[
    "redis_blocked_clients",
    "redis_commands_duration_seconds_total",
    "redis_commands_total",
    "redis_connected_clients",
    "redis_connected_slaves",
    "redis_db_keys",
    "redis_db_keys_expiring",
    "redis_evicted_keys_total",
    "redis_expired_keys_total",
    "redis_keyspace_hits_total",
    "redis_keyspace_misses_total",
    "redis_memory_fragmentation_ratio",
    "redis_memory_max_bytes",
    "redis_memory_used_bytes",
    "redis_memory_used_rss_bytes",
    "redis_net_input_bytes_total",
    "redis_net_output_bytes_total",
    "redis_up",
    "redis_uptime_in_seconds",
];

fn start(settings: &[(&str, &str)]) -> Handle {
    let config = configure(Config::default().port(0).http_port(0), settings);
    Server::bind(config).expect("the node binds").spawn()
}

fn client(node: &Handle) -> Client {
    Client::connect(node.addresses()[0])
}

/// Sends bytes and reads until the connection closes.
fn exchange(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response in UTF-8");
    response
}

/// The status and the body for a path. `headers` are further lines.
fn get(address: SocketAddr, path: &str, headers: &str) -> (u16, String) {
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n");
    let response = exchange(address, &request);
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (head[9..12].parse().expect("a status"), body.to_string())
}

fn http(node: &Handle) -> SocketAddr {
    node.http_address().expect("an address for HTTP")
}

fn metrics(node: &Handle) -> String {
    let (status, text) = get(http(node), "/metrics", "");
    assert_eq!(status, 200, "{text}");
    text
}

/// The value of a metric with its labels.
fn value(text: &str, sample: &str) -> f64 {
    let found = text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("no {sample} in {text}")).parse().expect("a number")
}

#[test]
fn the_dashboard_finds_its_metrics() {
    let node = start(&[]);
    client(&node).run("SET a 1");
    let text = metrics(&node);
    let names: BTreeSet<&str> =
        text.lines().filter_map(|line| line.split([' ', '{']).next()).collect();
    for wanted in DASHBOARD_763 {
        assert!(names.contains(wanted), "{wanted} is missing in {text}");
    }
}

#[test]
fn each_search_index_has_metrics_of_its_own() {
    let node = start(&[]);
    let mut client = client(&node);
    client.run("FT.CREATE books SCHEMA title TEXT");
    client.run("HSET book title dune");

    let sample = r#"redis_search_index_documents{db="db0",index="books"}"#;
    assert_eq!(value(&metrics(&node), sample), 1.0);
}

#[test]
fn metrics_are_those_of_info() {
    let node = start(&[("maxmemory", "100mb")]);
    let mut client = client(&node);
    client.run("SET a 1");
    client.run("SET b 1 EX 100");
    client.run("GET a");
    client.run("GET c");
    client.run("LPUSH a 1");
    let text = metrics(&node);
    assert_eq!(value(&text, "redis_db_keys{db=\"db0\"}"), 2.0);
    assert_eq!(value(&text, "redis_db_keys{db=\"db1\"}"), 0.0);
    assert_eq!(value(&text, "redis_db_keys_expiring{db=\"db0\"}"), 1.0);
    assert_eq!(value(&text, "redis_commands_total{cmd=\"set\"}"), 2.0);
    assert_eq!(value(&text, "redis_commands_failed_calls_total{cmd=\"lpush\"}"), 1.0);
    assert_eq!(value(&text, "redis_errors_total{err=\"WRONGTYPE\"}"), 1.0);
    assert_eq!(value(&text, "redis_keyspace_misses_total"), 1.0);
    assert_eq!(value(&text, "redis_memory_max_bytes"), 104_857_600.0);
    assert!(value(&text, "redis_memory_limit_bytes") > 0.0);
    assert_eq!(value(&text, "redis_connected_clients"), 1.0);
    let bucket = "redis_commands_latencies_usec_bucket{cmd=\"get\",le=\"+Inf\"}";
    assert_eq!(value(&text, bucket), 2.0);
    assert!(text.contains("redis_instance_info{role=\"master\",redis_version=\"8.12."), "{text}");
    drop(client);
    wait_until("the client is closed", || value(&metrics(&node), "redis_connected_clients") == 0.0);
}

#[test]
fn blocked_clients_are_counted() {
    let node = start(&[]);
    let mut waiting = client(&node);
    waiting.send(&["BLPOP", "a", "0"]);
    wait_until("one client is blocked", || value(&metrics(&node), "redis_blocked_clients") == 1.0);
    assert!(value(&metrics(&node), "redis_mem_clients_normal") > 0.0);
}

/// The rules of both formats: samples follow the TYPE line of their metric, and no sample is there
/// twice.
#[test]
fn both_formats_are_valid() {
    let node = start(&[("latency-monitor-threshold", "1")]);
    client(&node).run("SET a 1");
    client(&node).run("HGET a b");
    for code in ["\\255", "\\254", "\\\\xff"] {
        let script = format!("return redis.error_reply('{code} x')");
        let mut stream = TcpStream::connect(node.addresses()[0]).unwrap();
        stream.write_all(&common::encode(&["EVAL", &script, "0"])).unwrap();
        stream.read_exact(&mut [0]).unwrap();
    }
    client(&node).call(&["CONFIG", "SET", "latency-tracking-info-percentiles", "50 99 50"]);
    let accept = "Accept: application/openmetrics-text; version=1.0.0\r\n";
    let (_, open) = get(http(&node), "/metrics", accept);
    assert!(
        open.ends_with("# EOF\n") && open.contains("# TYPE redis_commands counter\n"),
        "{open}"
    );
    let classic = metrics(&node);
    assert!(classic.contains("# TYPE redis_commands_total counter\n"), "{classic}");
    assert!(open.contains("# TYPE redis_latency_percentiles_usec gauge\n"), "{open}");
    check_format(&open);
    check_format(&classic);
}

fn check_format(text: &str) {
    let (mut family, mut families, mut samples) = (String::new(), BTreeSet::new(), BTreeSet::new());
    for line in text.lines().filter(|line| !line.starts_with("# HELP") && *line != "# EOF") {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            family = kind.split(' ').next().unwrap().to_string();
            assert!(families.insert(family.clone()), "{family} twice");
            continue;
        }
        let (name, number) = line.rsplit_once(' ').expect("a sample");
        let rest = name.strip_prefix(&family).unwrap_or_else(|| panic!("{line} in {family}"));
        let suffix = rest.split('{').next().unwrap();
        assert!(["", "_total", "_sum", "_count", "_bucket"].contains(&suffix), "{line}");
        assert!(number.parse::<f64>().is_ok(), "{line}");
        assert!(samples.insert(name.to_string()), "{name} twice");
    }
}

#[test]
fn health_checks_need_no_password() {
    let node = start(&[("requirepass", "secret")]);
    assert_eq!(get(http(&node), "/livez", ""), (200, "ok\n".into()));
    assert_eq!(get(http(&node), "/readyz", ""), (200, "ok\n".into()));
    let login = "Authorization: Basic OnNlY3JldA==\r\n";
    assert_eq!(get(http(&node), "/readyz", login), (200, "ok: data: loaded\n".into()));
    assert_eq!(get(http(&node), "/metrics", "").0, 401);
    assert_eq!(get(http(&node), "/", "").0, 401);
    // The Base64 credentials are `:secret` and `default:wrong`.
    assert_eq!(get(http(&node), "/", "Authorization: Basic OnNlY3JldA==\r\n").0, 200);
    assert_eq!(get(http(&node), "/", "Authorization: Basic ZGVmYXVsdDp3cm9uZw==\r\n").0, 401);
    let mut client = client(&node);
    client.run("AUTH secret");
    let entry = client.run("ACL LOG").items()[0].items()[..8].to_vec();
    let entry: Vec<String> = entry.iter().skip(2).map(Reply::text).collect();
    assert_eq!(entry, ["reason", "auth", "context", "toplevel", "object", "HTTP"]);
}

#[test]
fn users_need_the_permissions_for_the_same_commands() {
    let node = start(&[]);
    client(&node).run("ACL SETUSER ann on >a +info");
    let ann = "Authorization: Basic YW5uOmE=\r\n";
    assert_eq!(get(http(&node), "/metrics", ann).0, 200);
    for (path, words) in [
        ("/slow", "The user ann may not run slowlog get.\n"),
        ("/keys", "The user ann may not run scan 0.\n"),
        ("/nodes", "The user ann may not run cluster nodes.\n"),
    ] {
        assert_eq!(get(http(&node), path, ann), (403, words.into()));
    }
    client(&node).run("ACL SETUSER ann +scan +memory ~a*");
    assert_eq!(get(http(&node), "/keys", ann).0, 403, "the user may not read every key");
    client(&node).run("ACL SETUSER ann resetkeys ~*");
    assert_eq!(get(http(&node), "/keys", ann).0, 200);
}

#[test]
fn databases_need_the_right_to_select_them() {
    let node = start(&[]);
    let status = |db: u8| get(http(&node), &format!("/keys?db={db}"), "").0;
    let mut client = client(&node);
    client.run("ACL SETUSER default -select");
    assert_eq!([0, 1, 2].map(status), [200, 403, 403]);
    client.run("ACL SETUSER default +select|2");
    assert_eq!([0, 1, 2].map(status), [200, 403, 200]);
}

#[test]
fn metrics_of_other_commands_need_their_permissions() {
    let node = start(&[("latency-monitor-threshold", "1"), ("enable-debug-command", "yes")]);
    let mut client = client(&node);
    client.run("DEBUG SLEEP 0.01");
    for (command, metric) in [
        ("slowlog", "redis_slowlog_length"),
        ("config", "redis_config_maxclients"),
        ("latency|latest", "redis_latency_spike_last"),
        ("latency|histogram", "redis_commands_latencies_usec_bucket"),
    ] {
        assert!(metrics(&node).contains(metric), "{metric}");
        client.run(&format!("ACL SETUSER default -{command}"));
        assert!(!metrics(&node).contains(metric), "{metric}");
    }
    client.run("ACL SETUSER default -info +info|server");
    assert_eq!(get(http(&node), "/metrics", "").0, 403);
}

#[test]
fn renamed_commands_show_nothing() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let port_text = port.to_string();
    let mut options = vec!["--http-port", &port_text];
    for (from, to) in [("slowlog", ""), ("scan", "secret"), ("sscan", "scan"), ("auth", "a")] {
        options.extend(["--rename-command", from, to]);
    }
    options.extend(["--rename-command", "hello", ""]);
    let node = Program::start(dir.path(), &options);
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let statuses = ["/metrics", "/slow", "/keys"].map(|path| get(address, path, "").0);
    assert_eq!(statuses, [200, 403, 403]);
    node.connect().run("CONFIG SET requirepass secret");
    assert_eq!(get(address, "/metrics", "Authorization: Basic OnNlY3JldA==\r\n").0, 401);
}

#[test]
fn a_replica_that_hides_stale_keys_hides_their_names() {
    let node = start(&[("replica-serve-stale-data", "no")]);
    client(&node).run(&format!("REPLICAOF 127.0.0.1 {}", free_port()));
    let (status, text) = get(http(&node), "/keys", "");
    assert!(status == 503 && text.starts_with("MASTERDOWN"), "{text}");
}

#[test]
fn nothing_is_shown_if_clients_need_a_certificate() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let ports = [("tls-port", free_port()), ("http-port", free_port())];
    let address = SocketAddr::from(([127, 0, 0, 1], ports[1].1));
    let ports = ports.map(|(name, port)| (name, port.to_string()));
    let directives = authority.directives().into_iter().chain(ports);
    let options: Vec<_> = directives.flat_map(|(name, it)| [format!("--{name}"), it]).collect();
    let node = Program::start(dir.path(), &options.iter().map(|it| &**it).collect::<Vec<_>>());
    let paths = ["/livez", "/readyz", "/", "/metrics", "/nodes", "/slow", "/keys"];
    let statuses = |login| paths.map(|path| get(address, path, login).0);
    let closed = [200, 200, 403, 403, 403, 403, 403];
    let mut client = node.connect();
    client.run("ACL SETUSER ann on >a +@all ~*");
    client.run("CONFIG SET port 0");
    assert_eq!(statuses(""), closed);
    assert_eq!(statuses("Authorization: Basic YW5uOmE=\r\n"), closed);
    client.run("CONFIG SET tls-auth-clients optional");
    assert_eq!(statuses(""), [200; 7]);
    client.run("CONFIG SET tls-port 0");
    assert_eq!(statuses(""), closed);
}

#[test]
fn names_of_other_sites_are_refused_without_a_password() {
    let node = start(&[("protected-mode", "no")]);
    let status = |path: &str, host: &str, login: &str| {
        let head = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
        exchange(http(&node), &format!("{head}{login}\r\n"))[9..12].to_string()
    };
    for path in ["/", "/metrics", "/nodes", "/slow", "/keys"] {
        assert_eq!(status(path, "evil.example", ""), "403", "{path}");
    }
    assert_eq!(status("/readyz", "evil.example", ""), "200");
    let mut client = client(&node);
    client.call(&["CONFIG", "SET", "http-allowed-hosts", "cache *.svc"]);
    assert_eq!(status("/metrics", "Cache:8080", ""), "200");
    assert_eq!(status("/metrics", "redis-0.redis.svc", ""), "200");
    assert_eq!(status("/metrics", "cache.evil.example", ""), "403");
    // A website can authenticate as a user who accepts every password.
    let ann = "Authorization: Basic YW5uOmE=\r\n";
    client.run("CONFIG SET requirepass secret");
    client.run("ACL SETUSER ann on nopass +info");
    assert_eq!(status("/metrics", "evil.example", ann), "403");
    client.run("ACL SETUSER ann >a");
    assert_eq!(status("/metrics", "node.example", ann), "200");
}

/// Sets http-port to a free port while the node runs.
fn open_http(member: &Member) -> SocketAddr {
    let port = free_port();
    assert_eq!(member.connect().ask(&format!("CONFIG SET http-port {port}")), "OK");
    SocketAddr::from(([127, 0, 0, 1], port))
}

#[test]
fn a_cluster_node_is_ready_when_the_cluster_is() {
    let member = Member::start(&[]);
    let address = open_http(&member);
    let mut client = member.connect();
    let words = "ok: data: loaded\nno: cluster: no slots are assigned: create the cluster first\n";
    assert_eq!(get(address, "/readyz", ""), (503, words.into()));
    assert_eq!(client.ask("CLUSTER ADDSLOTSRANGE 0 16382"), "OK");
    wait_until("one slot is missing", || get(address, "/readyz", "").1.contains("1 slots have no"));
    assert_eq!(client.ask("CLUSTER ADDSLOTS 16383"), "OK");
    wait_until("the node is ready", || get(address, "/readyz", "").0 == 200);
    assert_eq!(client.ask("CONFIG SET http-port 0"), "OK");
    assert!(TcpStream::connect(address).is_err(), "the port is closed");
}

#[test]
fn the_nodes_of_a_cluster_are_listed() {
    let members = start_cluster(2, &[]);
    let mut client = members[0].connect();
    let address = open_http(&members[0]);
    let id = members[1].id();
    assert_eq!(client.ask(&format!("CLUSTER SETSLOT 5 MIGRATING {id}")), "OK");
    let (_, text) = get(address, "/nodes", "");
    let all: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(all["state"], "ok");
    assert_eq!(all["me"], members[0].id());
    assert_eq!(all["moving"], serde_json::json!([{"slot": 5, "to": id}]));
    let nodes = all["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 2);
    let other = nodes.iter().find(|node| node["id"] == id).unwrap();
    assert_eq!(other["slots"], serde_json::json!([[8192, 16383]]));
    assert_eq!((&other["health"], &other["port"]), (&"ok".into(), &members[1].port().into()));
    let text = get(address, "/metrics", "").1;
    assert_eq!(value(&text, "redis_cluster_state"), 1.0);
    assert_eq!(value(&text, "redis_cluster_slots_owned"), 8192.0);
    assert_eq!(value(&text, "redis_cluster_slots_migrating"), 1.0);
}

#[test]
fn metrics_keys_and_health_issues_of_other_nodes_need_permissions() {
    let members =
        start_cluster(2, &[("busy-reply-threshold", "1"), ("cluster-node-timeout", "2000")]);
    let (address, mut other) = (open_http(&members[0]), members[1].connect());
    let shows = |words: &str| get(address, "/nodes", "").1.contains(words);
    other.run("SET {a}secret 1");
    wait_until("the key of the other node", || shows("{a}secret"));
    members[0].connect().run("ACL SETUSER default resetkeys ~public*");
    assert!(shows("used-memory") && !shows("{a}secret"));
    other.send(&["EVAL", "while true do end", "0"]);
    let is_seen = poll(PATIENCE, || shows("a script is busy").then_some(())).is_some();
    assert_eq!(members[1].connect().ask("SCRIPT KILL"), "OK");
    assert!(is_seen);
    members[0].connect().run("ACL SETUSER default allkeys -cluster|autopilot");
    assert!(shows("slots") && !shows("used-memory") && !shows("biggest") && !shows("script"));
}

#[test]
fn the_biggest_keys_are_found_in_parts() {
    let node = start(&[]);
    let mut client = client(&node);
    for n in 0..3000 {
        client.send(&["SET", &format!("key:{n}"), &"x".repeat(n % 100)]);
    }
    (0..3000).for_each(|_| drop(client.read()));
    client.call(&["SET", "big\"\n", &"x".repeat(100_000)]);
    let (mut after, mut seen, mut biggest) = ("0".to_string(), 0, (0, String::new()));
    loop {
        let (_, text) = get(http(&node), &format!("/keys?db=0&after={after}"), "");
        let part: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        seen += part["seen"].as_u64().unwrap();
        let keys = part["keys"].as_array().unwrap();
        assert!(keys.len() <= 20);
        if let Some(first) = keys.first() {
            let name = first["name"].as_str().unwrap().to_string();
            biggest = biggest.max((first["bytes"].as_u64().unwrap(), name));
        }
        after = part["next"].as_str().unwrap().to_string();
        if after == "0" {
            break;
        }
    }
    assert!(seen >= 3001, "{seen} keys");
    assert_eq!(biggest.1, "big\"\n");
}

#[test]
fn slow_commands_are_listed() {
    let node = start(&[("slowlog-log-slower-than", "0")]);
    client(&node).run("SET a <b>");
    let (_, text) = get(http(&node), "/slow", "");
    let entries: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    assert_eq!(entries[0]["args"], serde_json::json!(["SET", "a", "<b>"]));
}

#[test]
fn a_connection_serves_several_requests() {
    let node = start(&[]);
    let two = "GET /livez HTTP/1.1\r\n\r\nHEAD /livez HTTP/1.1\r\nConnection: close\r\n\r\n";
    let response = exchange(http(&node), two);
    assert_eq!(response.matches("HTTP/1.1 200 OK\r\n").count(), 2, "{response}");
    assert_eq!(response.matches("Connection: keep-alive\r\n").count(), 1, "{response}");
    assert_eq!(response.matches("ok\n").count(), 1, "{response}");
}

#[test]
fn bad_requests_are_refused() {
    let node = start(&[]);
    for (request, status) in [
        ("POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc".to_string(), "413"),
        ("DELETE / HTTP/1.1\r\n\r\n".to_string(), "405"),
        ("*1\r\n$4\r\nPING\r\n".to_string(), "400"),
        ("GET /nothing HTTP/1.0\r\n\r\n".to_string(), "404"),
        (format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(20_000)), "431"),
    ] {
        let response = exchange(http(&node), &request);
        assert_eq!(&response[9..12], status, "{request}: {response}");
    }
}

#[test]
fn clients_that_send_nothing_do_not_keep_others_out() {
    let node = start(&[]);
    let silent: Vec<TcpStream> = (0..100).map(|_| common::connect_stream(http(&node))).collect();
    for stream in &silent {
        let _ = (&*stream).write(b"GET / HT");
    }
    assert_eq!(get(http(&node), "/livez", "").0, 200);
}

#[test]
fn a_busy_script_does_not_stop_health_checks() {
    let node = start(&[("busy-reply-threshold", "1")]);
    let mut busy = client(&node);
    busy.send(&["EVAL", "while true do end", "0"]);
    wait_until("the script is busy", || client(&node).ask("PING").contains("BUSY"));
    assert_eq!(get(http(&node), "/livez", "").0, 200);
    assert_eq!(get(http(&node), "/readyz", "").0, 503);
    assert_eq!(get(http(&node), "/keys", "").0, 503, "nobody sees half of a script's changes");
    assert_eq!(client(&node).ask("SCRIPT KILL"), "OK");
}

#[test]
fn a_node_that_cannot_save_is_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&[("dir", dir.path().to_str().unwrap()), ("save", "100 1")]);
    wait_until("the node is ready", || get(http(&node), "/readyz", "").0 == 200);
    std::fs::create_dir(dir.path().join("dump.rdb")).unwrap();
    client(&node).run("BGSAVE");
    wait_until("the save fails", || get(http(&node), "/readyz", "").1.contains("no: disk"));
    client(&node).call(&["CONFIG", "SET", "save", ""]);
    assert_eq!(get(http(&node), "/readyz", "").0, 200);
}

#[test]
fn answered_connections_make_room_before_waiting_ones() {
    let node = start(&[]);
    let connect = |_| common::connect_stream(http(&node));
    let ask = |mut stream: TcpStream| {
        stream.write_all(b"GET /livez HTTP/1.1\r\n\r\n").expect("the request is sent");
        stream.read_exact(&mut [0; 12]).expect("a response");
        stream
    };
    let waiting: Vec<TcpStream> = (0..40).map(connect).collect();
    let _answered: Vec<TcpStream> = (0..100).map(connect).map(ask).collect();
    waiting.into_iter().map(ask).for_each(drop);
}
