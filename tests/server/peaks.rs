//! The tables that clients can fill grow in small steps, and their memory returns.

use common::program::Program;
use common::{number, wait_until};

/// A standard hash table doubles at 7,168 entries.
const STEPS: usize = 30;
const NAMES_PER_STEP: usize = 250;
/// Room for buffers and statistics.
const SLACK_BYTES: u64 = 100_000;

#[test]
fn tables_of_names_follow_their_present_size() {
    for command in ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "WATCH", "BLPOP"] {
        let dir = tempfile::tempdir().unwrap();
        let node = Program::start(dir.path(), &[]);
        let mut observer = node.connect();
        let (mut clients, mut used) = (Vec::new(), Vec::new());
        for step in 0..STEPS {
            let names: String = (0..NAMES_PER_STEP).map(|n| format!(" {step}:{n}")).collect();
            let mut client = node.connect();
            client.send_line(&format!("{command}{names} 0"));
            clients.push(client);
            wait_until("the command has run", || {
                let kinds = ["pubsub_clients", "watching_clients", "blocked_clients"];
                kinds.map(|kind| number(&mut observer, kind)).contains(&(step as u64 + 1))
            });
            used.push(number(&mut observer, "used_memory"));
        }
        assert!(used.windows(2).all(|it| it[1] < it[0] + 2 * SLACK_BYTES), "{command} {used:?}");
        // The newest names stay, so a table cannot just cut off its end.
        clients.drain(..STEPS - 1);
        wait_until(command, || number(&mut observer, "used_memory") < used[0] + SLACK_BYTES);
    }
}

#[test]
fn consumers_and_the_slow_log_return_their_memory() {
    let dir = tempfile::tempdir().unwrap();
    let node = Program::start(dir.path(), &[]);
    let mut client = node.connect();
    client.expect(&[
        // Each new command would get a histogram.
        ("CONFIG SET latency-tracking no", "OK"),
        ("XGROUP CREATE s g 0 MKSTREAM", "OK"),
        ("CONFIG SET slowlog-max-len 100000 slowlog-log-slower-than 0", "OK"),
    ]);
    client.run("XADD s 1-1 f v");
    let before = number(&mut client, "used_memory");
    client.load_lines(3000, |n| format!("XGROUP CREATECONSUMER s g {n}")).unwrap();
    client.run("XREADGROUP GROUP g last STREAMS s >");
    let pending = client.ask("XPENDING s g");
    client.load_lines(3000, |n| format!("XGROUP DELCONSUMER s g {n}")).unwrap();
    client.expect(&[("XPENDING s g", &pending), ("CONFIG SET slowlog-max-len 1", "OK")]);
    assert!(client.ask("XPENDING s g - + 1").contains("last"));
    assert_eq!(client.run_raw("XACK s g 1-1"), ":1\r\n");
    wait_until("memory returns", || number(&mut client, "used_memory") < before + SLACK_BYTES);
}

#[test]
fn the_tables_of_connections_shrink_around_the_remaining_clients() {
    let dir = tempfile::tempdir().unwrap();
    let node = Program::start(dir.path(), &[]);
    let connect = |_| {
        let mut client = node.connect();
        (client.ask("CLIENT ID"), client)
    };
    let mut observer = node.connect();
    let mut table_bytes = || number(&mut observer, "mem_not_counted_for_evict");
    // An unauthenticated connection lets the node measure the tables.
    let mut clients: Vec<_> = (0..100).map(connect).collect();
    clients[0].1.expect(&[("CONFIG SET requirepass secret", "OK")]);
    connect(0);
    clients[0].1.call(&["CONFIG", "SET", "requirepass", ""]);
    let peak = table_bytes();
    clients = clients.into_iter().step_by(3).take(5).collect();
    wait_until("the tables shrink", || table_bytes() < peak / 2);
    clients.extend((0..20).map(connect));
    clients.iter_mut().for_each(|(id, client)| assert_eq!(client.ask("CLIENT ID"), *id));
}

/// The thread that frees the keys would otherwise keep about 10 MB of pages in use, through the few
/// allocations in its cache. Defragmentation cannot move those.
#[test]
fn the_pages_of_flushed_keys_become_free() {
    const FRAGMENTATION_BYTES_MAX: u64 = 3_000_000;
    let dir = tempfile::tempdir().unwrap();
    let node = Program::start(dir.path(), &["--enable-debug-command", "yes", "--save", ""]);
    let mut client = node.connect();
    for bytes in [130, 200, 300, 430, 600] {
        client.expect(&[(&format!("DEBUG POPULATE 20000 {bytes} {bytes}"), "OK")]);
    }

    let allocated = |client: &mut _| number(client, "allocator_allocated");
    wait_until("the statistics include the keys", || allocated(&mut client) > 30_000_000);
    client.expect(&[("FLUSHALL ASYNC", "OK")]);
    wait_until("the keys are freed", || allocated(&mut client) < 10_000_000);
    wait_until("their pages are free", || {
        number(&mut client, "allocator_frag_bytes") < FRAGMENTATION_BYTES_MAX
    });
}
