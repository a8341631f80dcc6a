//! Eviction policies per database (`maxmemory-db-policy`).

use common::program::Program;
use common::{Client, Node, config_in, field};

fn connect_to(node: &Node, db: usize) -> Client {
    let mut client = node.connect_loaded();
    client.run(&format!("SELECT {db}"));
    client
}

#[test]
#[cfg(feature = "jemalloc")]
fn jobs_crowd_out_a_cache_but_are_never_evicted() {
    use common::{number, wait_until};

    const VALUE_BYTES: u64 = 50_000;
    let node = Node::configured(&[("maxmemory-db-policy", "0 allkeys-lru")]);
    let [mut cache, mut jobs] = [0, 1].map(|db| connect_to(&node, db));
    let limit = 4 * number(&mut cache, "used_memory") + (8 << 20);
    cache.run(&format!("CONFIG SET maxmemory {limit} maxmemory-eviction-tenacity 100"));
    let value = "x".repeat(VALUE_BYTES as usize);
    let mut accepted = 0;
    let mut add_job = |jobs: &mut Client| {
        let is_added = !jobs.call(&["SET", &format!("job{accepted}"), &value]).is_error();
        accepted += u64::from(is_added);
        assert!(accepted < 2 * limit / VALUE_BYTES, "jobs are being evicted");
        is_added
    };

    assert!(add_job(&mut jobs));
    for key in 0..2 * limit / VALUE_BYTES {
        assert!(!cache.call(&["SET", &key.to_string(), &value]).is_error());
    }

    // The warning comes while there are still keys to evict.
    while cache.run("DBSIZE").int() > 8 {
        assert!(add_job(&mut jobs));
    }
    wait_until("the warning", || jobs.run("INFO health").text().contains("90% of maxmemory"));
    assert!(cache.run("DBSIZE").int() > 0);
    assert!(cache.ask(&format!("SETRANGE large {} x", limit / 2)).contains("OOM"));

    while add_job(&mut jobs) {}
    assert_eq!(cache.run("DBSIZE").int(), 0);
    assert_eq!(jobs.run("DBSIZE").int() as u64, accepted);
    assert_eq!(jobs.run("DEL job0 job1 job2 job3 job4 job5").int(), 6);
    cache.expect(&[("SET again v", "OK")]);
}

#[test]
fn each_database_tracks_accesses_for_its_own_policy() {
    let dir = tempfile::tempdir().unwrap();
    let directives = [
        ("maxmemory-db-policy", "0 allkeys-lru 1 allkeys-lfu 2 allkeys-lrm"),
        ("lfu-log-factor", "0"),
        ("lfu-decay-time", "0"),
    ];
    let node = Node::with(config_in(dir.path(), &directives));
    // The payload of DUMP for the number 10.
    let payload = b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb";
    for (db, option) in ["IDLETIME", "FREQ", "IDLETIME"].into_iter().enumerate() {
        let request: [&[u8]; 6] = [b"RESTORE", b"k", b"0", payload, option.as_bytes(), b"200"];
        assert!(!connect_to(&node, db).call(&request).is_error());
    }
    node.connect().run("SAVE");
    node.stop();

    let node = Node::with(config_in(dir.path(), &directives));
    let [mut lru, mut lfu, mut lrm] = [0, 1, 2].map(|db| connect_to(&node, db));
    let is_old = |client: &mut Client| client.run("OBJECT IDLETIME k").int() >= 200;
    assert!(is_old(&mut lru));
    assert!(lru.run("OBJECT FREQ k").is_error() && lfu.run("OBJECT IDLETIME k").is_error());

    for client in [&mut lru, &mut lfu, &mut lrm] {
        client.run("GET k");
    }
    assert!(!is_old(&mut lru) && is_old(&mut lrm));
    assert_eq!(lfu.run("OBJECT FREQ k").int(), 201);
    lrm.run("APPEND k 0");
    assert!(!is_old(&mut lrm));

    lru.expect(&[("COPY k copy DB 1", "(integer) 1"), ("DEL k", "(integer) 1")]);
    lfu.expect(&[("OBJECT FREQ copy", "(integer) 5"), ("MOVE k 0", "(integer) 1")]);
    assert!(!is_old(&mut lru));

    lfu.expect(&[("SWAPDB 0 1", "OK"), ("SET new v", "OK"), ("OBJECT FREQ new", "(integer) 5")]);
}

#[test]
fn policies_are_validated_shown_and_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("redis.conf");
    let lines = "maxmemory-db-policy 2 volatile-ttl\nmaxmemory-db-policy 0 allkeys-lru\n";
    std::fs::write(&file, lines).unwrap();
    let node = Program::start_from(&file, dir.path());
    let mut client = node.connect();

    for wrong in ["0", "0 lru", "-1 noeviction", "16 noeviction", "1 noeviction 1 allkeys-lru"] {
        assert!(client.call(&["CONFIG", "SET", "maxmemory-db-policy", wrong]).is_error());
    }
    assert_eq!(field(&mut client, "maxmemory_db_policy"), "db0=allkeys-lru,db2=volatile-ttl");
    assert_eq!(field(&mut client, "maxmemory_policy"), "allkeys-lru");
    client.run("SELECT 1");
    assert_eq!(field(&mut client, "maxmemory_policy"), "noeviction");

    for value in ["1 allkeys-lfu 3 noeviction", ""] {
        client.call(&["CONFIG", "SET", "maxmemory-db-policy", value]);
        client.expect(&[("CONFIG REWRITE", "OK")]);
        let restarted = Program::start_from(&file, dir.path());
        let shown = restarted.connect().ask("CONFIG GET maxmemory-db-policy");
        assert_eq!(shown, format!(r#"["maxmemory-db-policy", "{value}"]"#));
    }
}
