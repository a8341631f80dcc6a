//! Set members that expire. `tests/random_calls` and `tests/durability` cover files and replicas.

use common::values::{converse, debug_node};
use common::{Client, Node, field, wait_until};

fn sorted(client: &mut Client, line: &str) -> Vec<String> {
    let mut members = client.run(line).texts();
    members.sort();
    members.dedup();
    members
}

#[test]
fn members_get_keep_and_lose_an_expiry() {
    converse(
        &mut Node::start().connect(),
        "SADDEX s EXAT 4000000000 MEMBERS 2 1 2 => (integer) 1
         SADD s 1 a => (integer) 1
         SADDEX s MNX MEMBERS 2 a b => (integer) 0
         SADDEX s MXX MEMBERS 2 a b => (integer) 0
         SADDEX s KEEPTTL MEMBERS 1 1 => (integer) 0
         SEXPIRETIME s MEMBERS 3 1 a b => [(integer) 4000000000, (integer) -1, (integer) -2]
         SEXPIREAT s 4000000001 GT MEMBERS 3 1 a b => [(integer) 1, (integer) 0, (integer) -2]
         OBJECT ENCODING s => listpackex
         SADDEX s MEMBERS 1 1 => (integer) 1
         SPERSIST s MEMBERS 2 1 2 => [(integer) -1, (integer) 1]
         OBJECT ENCODING s => listpack
         SEXPIRE s 0 MEMBERS 2 1 1 => [(integer) 2, (integer) -2]
         SADDEX s PXAT 1 MEMBERS 3 2 a b => (integer) 1
         SADDEX s PXAT 1 MEMBERS 1 a => (integer) 0
         SADDEX s NX MEMBERS 1 a => (error) ERR unknown argument: NX
         SADDEX s MEMBERS 2 a => (error) ERR wrong number of arguments
         STTL s MEMBERS 0 a => (error) ERR Number of members must be a positive integer
         EXISTS s => (integer) 0",
    );
}

#[test]
fn stored_results_and_moved_members_keep_their_expiries() {
    converse(
        &mut Node::start().connect(),
        "SADDEX early EXAT 4000000001 MEMBERS 2 a b
         SADDEX late EXAT 4000000002 MEMBERS 1 a
         SADD never a c
         SUNIONSTORE d early late never => (integer) 3
         SEXPIRETIME d MEMBERS 2 a c => [(integer) 4000000002, (integer) -1]
         SINTERSTORE d early late never => (integer) 1
         SEXPIRETIME d MEMBERS 1 a => [(integer) 4000000001]
         SDIFFSTORE d early late => (integer) 1
         SMOVE d never b => (integer) 1
         SMOVE late never a => (integer) 1
         SEXPIRETIME never MEMBERS 2 a b => [(integer) -1, (integer) 4000000001]",
    );
}

/// Gives `s` the members a and b, and far more expired members than one lookup removes.
fn fill_with_expired(client: &mut Client, live_options: &str) {
    let members = String::from_iter((0..2000).map(|number| format!(" {number}")));
    converse(
        client,
        &format!(
            "DEL s d
             SADDEX s {live_options}MEMBERS 2 a b
             SADDEX s PX 1 MEMBERS 2000{members}
             DEBUG SLEEP 0.003"
        ),
    );
    assert_eq!(client.run("WAIT 1 0").int(), 1);
}

#[test]
fn expired_members_are_invisible_and_replicas_agree() {
    let primary = debug_node();
    let replica = debug_node();
    let mut client = primary.connect();
    let mut reader = replica.connect();
    converse(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0\nCONFIG SET repl-diskless-sync-delay 0");
    client.run("SADD other a b 7");
    reader.run(&format!("REPLICAOF 127.0.0.1 {}", primary.address().port()));

    for live_options in ["", "EX 9000 "] {
        fill_with_expired(&mut client, live_options);
        for client in [&mut reader, &mut client] {
            converse(client, "SCARD s => (integer) 2\nSISMEMBER s 7 => (integer) 0");
            converse(client, "STTL s MEMBERS 1 7 => [(integer) -2]\nSDIFF other s => [\"7\"]");
            converse(client, "SUNIONCARD 2 s other => (integer) 3");
            converse(client, "SDIFFCARD 2 other s => (integer) 1");
            assert_eq!(client.run("SSCAN s 0 COUNT 9000").items()[1].items().len(), 2);
            for line in [
                "SMEMBERS s",
                "SRANDMEMBER s 9",
                "SRANDMEMBER s -99",
                "SUNION s s",
                "SINTER other s",
                "ZUNION 1 s",
                "ZINTER 2 other s",
                "SORT_RO s ALPHA",
            ] {
                assert_eq!(sorted(client, line), ["a", "b"], "{line}");
            }
        }
    }

    for write in [
        "SADD s 7 8 9 => (integer) 3",
        "SREM s 7 a => (integer) 1",
        "SADDEX s MNX KEEPTTL MEMBERS 2 7 8 => (integer) 1",
        "SPERSIST s MEMBERS 1 7 => [(integer) -2]",
        "SMOVE s d 7 => (integer) 0",
        "SUNIONSTORE d s => (integer) 2",
        "SDIFFSTORE d other s => (integer) 1",
        "ZUNIONSTORE d 1 s => (integer) 2",
        "SORT s ALPHA STORE d => (integer) 2",
        "SPOP s 2\nSPOP s => (nil)\nSRANDMEMBER s => (nil)\nSRANDMEMBER s -2 => []",
        "SMOVE other s 7\nSTTL s MEMBERS 1 7 => [(integer) -1]",
    ] {
        fill_with_expired(&mut client, "");
        converse(&mut client, write);
        client.run("WAIT 1 0");
        assert_eq!(reader.ask("DEBUG DIGEST"), client.ask("DEBUG DIGEST"), "{write}");
    }
}

#[test]
fn members_expire_in_the_background_with_events() {
    let node = Node::configured(&[("notify-keyspace-events", "sS")]);
    let mut client = node.connect();
    let mut subscriber = node.connect();
    subscriber.run("SUBSCRIBE __subkeyspace@0__:s");

    client.run("SADDEX s PX 1 MEMBERS 1 a");
    for event in ["sadd|1:a", "sexpire|1:a", "sexpired|1:a"] {
        assert_eq!(subscriber.read().texts()[2], event);
    }
    wait_until("the key is gone", || client.run("DBSIZE").int() == 0);
    assert_eq!(field(&mut client, "expired_subkeys_active"), "1");
}

#[test]
fn payloads_have_the_formats_of_redis_8_12() {
    let node = debug_node();
    let mut client = node.connect();
    client.run("DEBUG SET-SKIP-CHECKSUM-VALIDATION 1");
    let at = 4_000_000_000_000i64.to_le_bytes();
    let payload = |kind: u8, body: &[u8]| [&[kind][..], &at, body, &[17, 0], &[0; 8]].concat();
    let restore = |client: &mut Client, payload: &[u8]| {
        client.call(&[&b"RESTORE"[..], b"s", b"0", payload, b"REPLACE"]).to_string()
    };

    let plain = payload(35, b"\x02\x01\x01a\x00\x01b");
    let pairs = [&b"\x19\x19\0\0\0\x04\0\x81a\x02\xf4"[..], &at, b"\x09\x81b\x02\0\x01\xff"];
    for valid in [&plain, &payload(34, &pairs.concat())] {
        assert_eq!(restore(&mut client, valid), "OK");
        converse(
            &mut client,
            "SEXPIRETIME s MEMBERS 2 a b => [(integer) 4000000000, (integer) -1]",
        );
        assert!(client.run("DUMP s").into_bytes().starts_with(&plain[..plain.len() - 8]));
    }

    for invalid in [
        payload(35, b"\x00"),
        payload(35, b"\x02\x01\x01a\x00\x01a"),
        payload(35, b"\x01\x81\x7f\xff\xff\xff\xff\xff\xff\xff\x01a"),
        payload(34, b"\x0a\x0a\0\0\0\x01\0\x81a\x02\xff"),
    ] {
        assert_eq!(restore(&mut client, &invalid), "(error) ERR Bad data format");
    }
}
