//! Bloom filters over a socket.

use common::values::{BLOOM_HEADER, converse, from_hex};
use common::{Node, Reply};

#[test]
fn filters_grow_or_fill_up() {
    let dialogue = "
        BF.RESERVE k 0.001 2 EXPANSION 3 => OK
        BF.RESERVE k 0.001 2 => (error) ERR item exists
        BF.MADD k a b a c => [(integer) 1, (integer) 1, (integer) 0, (integer) 1]
        BF.MEXISTS k a c d => [(integer) 1, (integer) 1, (integer) 0]
        BF.INFO k CAPACITY => [(integer) 8]
        BF.CARD k => (integer) 3
        TYPE k => MBbloom--
        BF.INSERT n NOCREATE ITEMS a => (error) ERR not found
        BF.RESERVE n 1e-300 1000000000 => (error) ERR Insufficient memory to create filter
        BF.RESERVE n 0.1 99999999999 => (error) ERR capacity must be in the range [1, 1073741824]
        HELLO 3
        BF.INSERT n CAPACITY 2 NONSCALING ITEMS a => [(true)]
        BF.MADD n b c d => [(true), (error) ERR non scaling filter is full]
        BF.EXISTS n c => (false)";
    converse(&mut Node::start().connect(), dialogue);
}

#[test]
fn the_bits_are_those_of_redis() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("BF.ADD k hello");
    let mut chunk = |cursor| client.call(&["BF.SCANDUMP", "k", cursor]).items()[1].clone();
    assert_eq!(chunk("0").into_bytes(), from_hex(BLOOM_HEADER));
    let set = chunk("1").into_bytes().into_iter().enumerate().filter(|&(_, byte)| byte != 0);
    let of_redis = [(9, 32), (12, 2), (62, 2), (64, 32), (67, 2), (98, 32), (101, 2), (119, 32)];
    assert_eq!(Vec::from_iter(set), of_redis);
}

#[test]
fn chunks_make_an_equal_filter() {
    let node = Node::configured(&[("rdbcompression", "no")]);
    let (mut client, mut cursor) = (node.connect(), "0".to_owned());
    client.run("BF.RESERVE k 0.01 30 EXPANSION 30000");
    client.load_lines(100, |n| format!("BF.ADD k {n}")).unwrap();
    while let [Reply::Int(next @ 1..), Reply::Bulk(chunk)] =
        client.call(&["BF.SCANDUMP", "k", &cursor]).items()
    {
        cursor = next.to_string();
        assert_eq!(
            client.call(&[&b"BF.LOADCHUNK"[..], b"copy", cursor.as_bytes(), chunk]),
            Reply::ok()
        );
    }
    for cursor in ["-1", "0", "1", "2", "50", "9999999"] {
        assert!(client.call(&["BF.LOADCHUNK", "copy", cursor, "bits"]).is_error(), "{cursor}");
    }
    assert!(client.run("DUMP k") == client.run("DUMP copy"));
}
