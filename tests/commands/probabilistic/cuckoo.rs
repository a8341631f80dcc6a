//! Cuckoo filters.

use common::values::converse;
use common::{Client, Node, Reply};

use super::numbers;

fn info(client: &mut Client, name: &str) -> i64 {
    let reply = client.run("CF.INFO k");
    reply.items().chunks(2).find(|pair| pair[0].text() == name).unwrap()[1].int()
}

#[test]
fn compaction_drops_layers_and_loses_no_item() {
    for options in ["BUCKETSIZE 1 EXPANSION 2", "BUCKETSIZE 3 EXPANSION 4", "EXPANSION 1"] {
        let node = Node::start();
        let mut client = node.connect();
        converse(&mut client, &format!("CF.RESERVE k 512 {options}"));
        converse(&mut client, &format!("CF.INSERT k ITEMS{}", numbers(0..6000)));
        let layers = info(&mut client, "Number of filters");

        client.load_lines(5900, |n| format!("CF.DEL k {n}")).unwrap();

        let found = client.run(&format!("CF.MEXISTS k{}", numbers(5900..6000)));
        assert_eq!(found.items(), vec![Reply::Int(1); 100], "{options}");
        assert_eq!(info(&mut client, "Number of items inserted"), 100);
        assert!(info(&mut client, "Number of filters") < layers, "{options}");
    }
}

#[test]
fn a_repeated_item_does_not_inflate_a_filter() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("CF.RESERVE k 1000 EXPANSION 2");
    client.run(&format!("CF.INSERT k ITEMS{}", " a".repeat(200)));

    assert!(info(&mut client, "Size") < 17 << 20);
    converse(&mut client, "CF.ADD k a => (error) Filter is full\nCF.ADD k b => (integer) 1");
}

#[test]
fn chunks_make_an_equal_filter() {
    let node = Node::configured(&[("rdbcompression", "no")]);
    let mut client = node.connect();
    client.run("CF.RESERVE k 48 BUCKETSIZE 3 EXPANSION 32768");
    client.run(&format!("CF.INSERT k ITEMS{}", numbers(0..500)));

    let mut cursor = "0".to_owned();
    while let [Reply::Int(next), Reply::Bulk(chunk)] =
        client.call(&["CF.SCANDUMP", "k", &cursor]).items()
    {
        cursor = next.to_string();
        let request = [b"CF.LOADCHUNK", &b"copy"[..], cursor.as_bytes(), chunk];
        assert_eq!(client.call(&request), Reply::ok());
    }
    for cursor in ["-1", "0", "1", "2", "50", "9999999"] {
        assert!(client.call(&["CF.LOADCHUNK", "copy", cursor, "bits"]).is_error(), "{cursor}");
    }
    assert!(client.run("DUMP k") == client.run("DUMP copy"));
}

#[test]
fn impossible_shapes_are_refused() {
    let node = Node::start();
    let mut client = node.connect();
    for (buckets, layers, bucket_size, expansion) in [
        (0, 1, 2, 1),
        (3, 1, 2, 1),
        (1 << 63, 1, 2, 1),
        (1 << 20, 60_000, 2, 1),
        (4, 0, 2, 1),
        (4, u64::MAX, 2, 1),
        (4, 1, 0, 1),
        (4, 2, 2, 0),
        (4, 2, 2, 3),
        (4, 70, 2, 2),
    ] {
        let mut header = [1, buckets, 0, layers].map(u64::to_le_bytes).concat();
        header.extend([bucket_size, 20, expansion].map(u16::to_le_bytes).concat());
        assert!(client.call(&[&b"CF.LOADCHUNK"[..], b"k", b"1", &header]).is_error());
    }

    assert!(client.run("CF.RESERVE k 9223372036854775807 BUCKETSIZE 1").is_error());
    client.expect(&[("DBSIZE", "(integer) 0")]);
}
