//! BLESS: the life cycle of the flag, and its effect on eviction.

use common::values::converse;
use common::{Node, field, wait_until};

#[test]
fn the_flag_belongs_to_the_key() {
    let node = Node::start();
    let mut client = node.connect();
    converse(
        &mut client,
        r#"BLESS SET a NO-EVICT => (error) ERR no such key
           SADD a member
           BLESS SET a OTHER => (error) ERR syntax error
           BLESS SET a no-evict => (integer) 1
           SET a 1 EX 9000
           APPEND a text
           BLESS SET a NO-EVICT => (integer) 0
           RENAME a b
           COPY b c
           MOVE b 1
           BLESS SCAN 0 NO-EVICT => ["0", ["c"]]
           BLESS SCAN 0 NO-EVICT MATCH * => (error) ERR syntax error"#,
    );
    assert_eq!(field(&mut client, "blessed_keys"), "2");

    let payload = client.run("DUMP c").into_bytes();
    for key in [b"c", b"d"] {
        client.call(&[&b"RESTORE"[..], &key[..], b"0", &payload, b"REPLACE"]);
    }
    converse(
        &mut client,
        r#"BLESS GET c => ["NO-EVICT"]
           BLESS GET d => []
           RENAME d c
           BLESS CLEAR c NO-EVICT => (integer) 0
           SWAPDB 0 1"#,
    );

    let target = Node::start();
    converse(&mut client, &format!("MIGRATE 127.0.0.1 {} b 0 20000", target.address().port()));
    assert_eq!(field(&mut client, "blessed_keys"), "0");
    converse(&mut target.connect(), "BLESS CLEAR b NO-EVICT => (integer) 1");
}

#[test]
fn writes_fail_when_only_blessed_keys_are_left() {
    let node = Node::configured(&[("maxmemory-policy", "allkeys-lru")]);
    let mut client = node.connect();
    client.load_lines(1000, |number| format!("SET {number} value")).unwrap();
    client.load_lines(990, |number| format!("BLESS SET {number} NO-EVICT")).unwrap();

    client.run("CONFIG SET maxmemory 1");
    wait_until("writes fail", || client.ask("SET new value").starts_with("(error) OOM"));
    converse(&mut client, "DBSIZE => (integer) 990\nBLESS CLEAR 7 NO-EVICT => (integer) 1");
    wait_until("the key is evicted", || client.run("DBSIZE").int() == 989);
}

#[test]
fn a_user_who_may_only_read_a_key_cannot_change_its_flag() {
    let node = Node::start();
    let mut client = node.connect();
    converse(&mut client, "SET a 1\nACL SETUSER reader on nopass %R~* +@all\nAUTH reader x");
    for line in ["BLESS SET a NO-EVICT", "BLESS CLEAR a NO-EVICT"] {
        assert!(client.ask(line).starts_with("(error) NOPERM"), "{line}");
    }
}

#[test]
fn restore_blesses_only_for_a_user_who_may_bless() {
    let node = Node::start();
    let mut client = node.connect();
    converse(&mut client, "SET a 1\nACL SETUSER u on nopass ~* +@all -bless\nAUTH u any");
    let payload = client.run("DUMP a").into_bytes();
    let restore: [&[u8]; 5] = [b"RESTORE", b"b", b"0", &payload, b"NO-EVICT"];
    assert!(client.call(&restore).to_string().contains("NOPERM"));

    converse(&mut client, "EXISTS b => (integer) 0\nACL SETUSER u +bless|set");
    assert!(!client.call(&restore).is_error());
}
