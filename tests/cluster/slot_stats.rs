//! CLUSTER SLOT-STATS, hot keys of slots, and SHUTDOWN SAFE.

use common::Client;
use common::cluster::start_cluster;

/// The slot of the key `key`.
const SLOT: u16 = 12539;

fn figures(client: &mut Client) -> Vec<(String, i64)> {
    let reply = client.run(&format!("CLUSTER SLOT-STATS SLOTSRANGE {SLOT} {SLOT}"));
    let pairs = reply.items()[0].items()[1].items().chunks(2);
    pairs.map(|pair| (pair[0].text(), pair[1].int())).collect()
}

fn traffic(client: &mut Client) -> Vec<i64> {
    figures(client).into_iter().skip(1).map(|(_, bytes)| bytes).collect()
}

#[test]
fn a_slot_counts_its_requests_and_replies_while_that_is_on() {
    let members = start_cluster(1, &[]);
    let mut client = members[0].connect();
    assert_eq!(client.ask("SET key value"), "OK");
    assert_eq!(figures(&mut client), [("key-count".to_owned(), 1)]);
    assert!(client.run("CLUSTER SLOT-STATS ORDERBY cpu-usec").is_error());
    client.expect(&[("CONFIG SET cluster-slot-stats-enabled net", "OK"), ("SET key value", "OK")]);
    assert_eq!(traffic(&mut client), [33, 5]);
    for line in ["CONFIG RESETSTAT", "MULTI", "SET key value", "EXEC"] {
        client.run(line);
    }
    assert_eq!(traffic(&mut client), [15 + 33 + 14, 9]);

    assert_eq!(client.ask("CONFIG SET cluster-slot-stats-enabled yes"), "OK");
    client.call(&["EVAL", "for i = 1, 100 do redis.call('get', 'key') end", "0"]);
    let top = client.run("CLUSTER SLOT-STATS ORDERBY cpu-usec LIMIT 2");
    assert_eq!(Vec::from_iter(top.items().iter().map(|it| it.items()[0].int())), [SLOT.into(), 0]);

    assert_eq!(client.ask(&format!("CLUSTER DELSLOTS {SLOT}")), "OK");
    assert_eq!(client.ask(&format!("CLUSTER SLOT-STATS SLOTSRANGE {SLOT} {SLOT}")), "[]");
    assert_eq!(client.ask(&format!("CLUSTER ADDSLOTS {SLOT}")), "OK");
    assert_eq!(traffic(&mut client), [0, 0, 0]);
}

#[test]
fn hot_keys_may_be_limited_to_slots() {
    let members = start_cluster(1, &[]);
    let mut client = members[0].connect();
    assert_eq!(client.ask(&format!("HOTKEYS START METRICS 1 NET SLOTS 3 {SLOT} 2 1")), "OK");
    client.expect(&[("SET key value", "OK"), ("SET other value", "OK")]);
    let results = client.ask("HOTKEYS GET");
    assert!(results.contains("[[(integer) 1, (integer) 2], [(integer) 12539]]"), "{results}");
    assert!(results.ends_with(r#""by-net-bytes", ["key", (integer) 38]]]"#), "{results}");
}

#[test]
fn a_safe_shutdown_needs_a_node_without_slots() {
    let members = start_cluster(1, &[]);
    let mut client = members[0].connect();
    client.expect(&[
        ("SHUTDOWN NOSAVE SAFE", "(error) ERR Errors trying to SHUTDOWN. Check logs."),
        ("GET key", "(nil)"),
        ("CLUSTER FLUSHSLOTS", "OK"),
    ]);
    client.send_line("SHUTDOWN NOSAVE SAFE");
    assert!(client.is_closed());
}
