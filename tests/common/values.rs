//! Helpers for tests of data types: payloads of real servers, SCAN loops, random members, counted
//! changes, watched keys, and blocked clients.

use std::collections::BTreeSet;

use super::{Client, Node, Reply, number, wait_until};

/// A node with DEBUG enabled.
pub fn debug_node() -> Node {
    Node::configured(&[("enable-debug-command", "yes")])
}

/// One value of a real server, as DUMP returns it.
pub struct Payload {
    pub name: &'static str,
    pub encoding: &'static str,
    pub digest: &'static str,
    pub bytes: Vec<u8>,
}

/// Parses lines with four columns, separated by tabs: name, encoding, digest, and payload in hex.
pub fn payloads(lines: &'static str) -> impl Iterator<Item = Payload> {
    lines.lines().map(|line| {
        let columns: Vec<_> = line.split('\t').collect();
        let bytes = from_hex(columns[3]);
        Payload { name: columns[0], encoding: columns[1], digest: columns[2], bytes }
    })
}

/// Parses hexadecimal digits.
pub fn from_hex(text: &str) -> Vec<u8> {
    let digits: Vec<_> = text.chars().map(|c| c.to_digit(16).expect("hex")).collect();
    digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
}

/// Restores each payload and dumps it again. Calls `see` with the value and our payload.
pub fn check_payloads(lines: &'static str, mut see: impl FnMut(&Payload, &[u8])) {
    let node = debug_node();
    let mut client = node.connect();
    for payload in payloads(lines) {
        let Payload { name, encoding, digest, ref bytes } = payload;
        let reply = client.call(&[&b"RESTORE"[..], b"k", b"0", bytes, b"REPLACE"]);
        assert_eq!(reply, Reply::ok(), "{name}");
        assert_eq!(client.run("OBJECT ENCODING k").text(), encoding, "{name}");
        assert_eq!(client.run("DEBUG DIGEST-VALUE k").texts(), [digest], "{name}");
        let ours = client.run("DUMP k").into_bytes();
        see(&payload, &ours);
        client.run("RENAME k other");
        let reply = client.call(&[&b"RESTORE"[..], b"k", b"0", &ours]);
        assert_eq!(reply, Reply::ok(), "{name}");
        assert_eq!(client.run("DEBUG DIGEST-VALUE k").texts(), [digest], "{name}");
        client.expect(&[("DEL k other", "(integer) 2")]);
    }
}

/// Runs a SCAN loop from cursor 0 to cursor 0. Returns all results and the number of calls.
/// `command` is the text before the cursor.
pub fn scan_all(client: &mut Client, command: &str, options: &str) -> (Vec<String>, usize) {
    let (mut cursor, mut found, mut calls) = ("0".to_string(), Vec::new(), 0);
    loop {
        let reply = client.run(&format!("{command} {cursor}{options}"));
        let [next, elements] = reply.items() else { panic!("{reply}") };
        found.extend(elements.texts());
        calls += 1;
        cursor = next.text();
        if cursor == "0" {
            return (found, calls);
        }
    }
}

/// Checks a command that returns random members, with and without a count. `command` is the text
/// before the count.
pub fn check_draws(client: &mut Client, command: &str, all: &BTreeSet<String>) {
    for (count, given) in [(10, 10), (90, 90), (1500, all.len().min(1500)), (-300, 300)] {
        let drawn = client.run(&format!("{command} {count}")).texts();
        assert_eq!(drawn.len(), given);
        assert!(drawn.iter().all(|element| all.contains(element)));
        let different: BTreeSet<_> = drawn.into_iter().collect();
        assert!(count < 0 || different.len() == given);
    }
    assert!(all.contains(&client.run(command).text()));
}

/// Removes most elements of the collection `c` in the order of a scan, and checks that random picks
/// still reach the others. `element` has the arguments of `add`, with `{}` for the name.
pub fn check_draws_after_scan(element: &str, [add, scan, remove, draw]: [&str; 4]) {
    let node = Node::start();
    let mut client = node.connect();
    let elements = Vec::from_iter((0..6000).map(|n| element.replace("{}", &format!("e{n}"))));
    assert_eq!(client.ask(&format!("{add} c {}", elements.join(" "))), "(integer) 6000");
    let (mut order, _) = scan_all(&mut client, &format!("{scan} c"), " COUNT 500");
    order.retain(|element| element.starts_with('e'));
    let left = BTreeSet::from_iter(order.split_off(5600));
    client.run(&format!("{remove} c {}", order.join(" ")));
    let singles = (0..100).flat_map(|_| client.run(&format!("{draw} c 2")).texts());
    assert!(BTreeSet::from_iter(singles).len() > 130);
    assert_eq!(BTreeSet::from_iter(client.run(&format!("{draw} c -12000")).texts()), left);
    check_draws(&mut client, &format!("{draw} c"), &left);
}

/// Checks for each command whether it aborts the transaction of a client that watches `key`.
/// `setup` runs before each command.
pub fn check_watched(node: &Node, key: &str, setup: &str, commands: &[(&str, bool)]) {
    let (mut client, mut other) = (node.connect(), node.connect());
    for (command, breaks) in commands {
        other.run(setup);
        client.run(&format!("WATCH {key}"));
        other.run(command);
        client.run("MULTI");
        client.run("PING");
        assert_eq!(client.ask("EXEC") == "(nil array)", *breaks, "{command}");
    }
}

/// The node's counter of changes.
pub fn changes(client: &mut Client) -> u64 {
    number(client, "rdb_changes_since_last_save")
}

/// Waits until `count` clients are blocked.
#[track_caller]
pub fn until_blocked(client: &mut Client, count: u64) {
    let line = format!("blocked_clients:{count}\r\n");
    wait_until("clients are blocked", || client.run("INFO clients").text().contains(&line));
}

/// Connects a client that sends a blocking command. Waits until `nth` clients are blocked.
#[track_caller]
pub fn waiter(node: &Node, control: &mut Client, nth: u64, line: &str) -> Client {
    let mut client = node.connect();
    client.send_line(line);
    until_blocked(control, nth);
    client
}

/// Reads the next reply of a client and compares it with `expected`.
#[track_caller]
pub fn assert_reply(client: &mut Client, expected: &str) {
    assert_eq!(client.read().to_string(), expected);
}

/// Runs lines of the form `REQUEST => REPLY`. A reply that is one string has no quotes or escapes.
/// Without an arrow, the request must only succeed.
#[track_caller]
pub fn converse(client: &mut Client, dialogue: &str) {
    for line in dialogue.trim().lines().map(str::trim) {
        let Some((request, expected)) = line.split_once(" => ") else {
            assert!(!client.run(line).is_error(), "{line}");
            continue;
        };
        let reply = client.run(request);
        let shown =
            if let super::Reply::Bulk(_) = reply { reply.text() } else { reply.to_string() };
        assert_eq!(shown, expected, "{request}");
    }
}

/// Creates blessed keys and sets with expiring members, in each size that snapshots treat
/// differently.
pub fn fill_blessed_and_expiring(client: &mut Client) {
    let names = String::from_iter((0..6000).map(|number| format!(" element-number-{number}")));
    let lines = format!(
        "SET {{foo}}b0 short PXAT 4102444800000
         SETRANGE {{foo}}b1 900000 long
         RPUSH {{foo}}b2{names}{names}
         SADDEX {{foo}}b3 PXAT 4102444800000 MEMBERS 6000{names}
         SADD {{foo}}b3 lasting
         SADDEX {{foo}}b4 PXAT 4102444800001 MEMBERS 2 1 2"
    );
    converse(client, &lines);
    for number in 0..5 {
        converse(client, &format!("BLESS SET {{foo}}b{number} NO-EVICT"));
    }
}

/// The first chunk of BF.SCANDUMP, with the numbers of a default filter in a file of Redis.
pub const BLOOM_HEADER: &str = "\
    010000000000000001000000050000000200000090000000000000008004000000000000\
    01000000000000007b14ae47e17a743fe9862fb2350e264008000000640000000000000000";

/// Makes a document, a Bloom filter, suggestions and vector sets that need several commands in a
/// rewrite.
pub fn fill_module_types(client: &mut Client) {
    fill_time_series(client);
    let member = |n| format!(r#""\"{n}":{},"#, if n % 99 == 0 { r#"{"x":null}"# } else { "0.1" });
    let (members, text) = (String::from_iter((0..4000).map(member)), "é".repeat(300_000));
    let list = "12345678901,".repeat(12_000);
    let lines = format!(
        r#"JSON.SET {{foo}}doc $ {{{members}"list":[{list}"{text}",null],"n":0}}
           JSON.STRAPPEND {{foo}}doc list[-2] "{text}"
           BF.RESERVE {{foo}}filter 0.01 9000 EXPANSION 74
           BF.MADD {{foo}}filter{}"#,
        String::from_iter((0..9100).map(|n| format!(" {n}")))
    );
    converse(client, &lines);
    fill_sketches(client);
    let elements = String::from_iter((0..3000u64).map(|n| format!(" {} {n}.5", n.pow(5))));
    converse(client, &format!("ARMSET {{foo}}array{elements}\nARINSERT {{foo}}array 7 {text}"));
    for n in 0..60 {
        let (kind, square) = (["Q8", "BIN", "NOQUANT"][n % 3], n * n);
        let vector = format!("REDUCE 3 VALUES 4 {n} -7.3 0.{square} 11");
        converse(client, &format!("VADD {{foo}}{kind} {vector} {n} {kind} M 4 SETATTR [{n}]"));
        converse(client, &format!("FT.SUGADD {{foo}}words É{n} 0.{square}1 PAYLOAD {n}"));
    }
    converse(
        client,
        "FT.SUGADD {foo}words zero 2\nFT.SUGADD {foo}words zero -2 INCR\n\
         FT.SUGADD {foo}words low -inf\nFT.SUGADD {foo}empty a 0",
    );
}

fn fill_sketches(client: &mut Client) {
    let lines = "
        CF.RESERVE {foo}cuckoo 48 BUCKETSIZE 3 EXPANSION 16384
        CMS.INITBYDIM {foo}counts 100000 3 CELL_SIZE 2
        TOPK.RESERVE {foo}top 300 40 3 0.9
        TDIGEST.CREATE {foo}digest COMPRESSION 20";
    converse(client, lines);
    edit_sketches(client, "0");
}

/// The effect depends on state that no read shows, such as the random numbers of a top-k sketch.
fn edit_sketches(client: &mut Client, suffix: &str) {
    let items = String::from_iter((1..=200).map(|n| format!(" {n}{suffix}")));
    for command in [
        "CF.INSERT {foo}cuckoo ITEMS",
        "CMS.INCRBY {foo}counts",
        "TOPK.ADD {foo}top",
        "TDIGEST.ADD {foo}digest",
    ] {
        converse(client, &format!("{command}{items}"));
    }
}

/// Creates a series of several chunks, and a compaction with an open bucket.
fn fill_time_series(client: &mut Client) {
    converse(client, "TS.CREATE {foo}raw RETENTION 2500 LABELS größe 大\nTS.CREATE {foo}twa");
    converse(client, "TS.CREATERULE {foo}raw {foo}twa AGGREGATION twa 70");
    let samples = String::from_iter((0..3000).map(|n| format!(" {{foo}}raw {n} 0.{}", n * n)));
    converse(client, &format!("TS.MADD{samples}"));
}

/// Changes the values of [`fill_module_types`]. Each call has an effect.
pub fn edit_module_types(client: &mut Client) {
    let n = client.run("JSON.NUMINCRBY {foo}doc n 1").text();
    edit_sketches(client, &n);
    converse(client, &format!("JSON.ARRPOP {{foo}}doc list 500\nBF.ADD {{foo}}filter new{n}"));
    converse(client, &format!("ARINSERT {{foo}}array {n}"));
    let timestamp = 3000 + 9 * n.parse::<u64>().expect("a number");
    converse(client, &format!("TS.INCRBY {{foo}}raw 0.1 TIMESTAMP {timestamp}"));
    converse(client, "FT.SUGADD {foo}words É7 1 INCR");
    converse(
        client,
        &format!("VADD {{foo}}Q8 REDUCE 3 VALUES 4 1 2 3 {n} 9 M 4\nVREM {{foo}}BIN {n}"),
    );
}
