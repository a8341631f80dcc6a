//! Count-min sketches, top-k and t-digest.

use common::Node;
use common::values::converse;

use super::numbers;

#[test]
fn counters_of_each_size_stay_in_their_range() {
    let node = Node::configured(&[("redis-version", "8.12.0")]);
    for (size, max) in [(1, 255), (2, 65_535), (4, 4_294_967_295), (8, i64::MAX)] {
        let dialogue = format!(
            "FLUSHALL
             CMS.INITBYDIM k 2 9 CELL_SIZE {size}
             CMS.INCRBY k a {max} a 1 => [(integer) {max}, (error) CMS: INCRBY overflow]
             CMS.INCRBY k b 1 c -1 => [(error) CMS: INCRBY overflow, (error) CMS: INCRBY underflow]
             CMS.MERGE k 2 k k => (error) CMS: MERGE overflow
             CMS.MERGE k 2 k k WEIGHTS 3 -2 => OK
             CMS.QUERY k a b c => [(integer) {max}, (integer) 0, (integer) 0]
             CMS.INCRBY k a -{max} => [(integer) 0]
             CMS.INFO k => [width, (integer) 2, depth, (integer) 9, count, (integer) 0, \
                 cell_size, (integer) {size}]"
        );
        converse(&mut node.connect(), &dialogue);
    }

    let dialogue = "
        CMS.INITBYDIM other 2 9
        CMS.MERGE k 1 other => (error) CMS: cell size is not equal
        CMS.INITBYDIM new 2 9 CELL_SIZE 3 => (error) CMS: CELL_SIZE must be 1, 2, 4 or 8
        CMS.INITBYPROB new 1e-300 0.1 => (error) CMS: Insufficient memory to create the key";
    converse(&mut node.connect(), dialogue);
}

#[test]
fn top_k_finds_frequent_items_among_noise() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("TOPK.RESERVE k 3 30 4 0.9");
    for round in 0..100 {
        let noise = numbers(round * 40..(round + 1) * 40);
        converse(&mut client, &format!("TOPK.ADD k a b c a b a{noise} a b c a b a"));
    }
    assert_eq!(client.run("TOPK.LIST k").texts(), ["a", "b", "c"]);
}

#[test]
fn an_increment_decays_a_count_as_much_as_single_additions() {
    // Wearing down a count of 20 takes the sum of 0.9^-n for n up to 20, or 72 occurrences.
    let node = Node::start();
    let mut client = node.connect();
    for is_single in [false, true] {
        let mut lost = 0;
        for item in 0..100 {
            converse(&mut client, "DEL k\nTOPK.RESERVE k 1 1 1 0.9\nTOPK.INCRBY k old 20");
            if is_single {
                client.run(&format!("TOPK.ADD k{}", format!(" {item}").repeat(200)));
            } else {
                client.run(&format!("TOPK.INCRBY k {item} 200"));
            }
            lost += 200 - client.run(&format!("TOPK.COUNT k {item}")).items()[0].int();
        }
        assert!((6600..7700).contains(&lost), "{lost}");
    }
}

#[test]
fn top_k_keeps_empty_and_binary_items() {
    let node = Node::start();
    let mut client = node.connect();
    client.run("TOPK.RESERVE k 3 100 3 0.9");
    client.call(&["TOPK.ADD", "k", "", "a\0b", ""]);

    let payload = client.run("DUMP k").into_bytes();
    client.call(&[&b"RESTORE"[..], b"copy", b"0", &payload]);
    client.call(&["TOPK.ADD", "copy", "", "a\0b"]);
    assert_eq!(client.run("TOPK.LIST copy").texts(), ["", "a\0b"]);
}

#[test]
fn a_t_digest_is_accurate_in_the_tails() {
    const COUNT: u64 = 20_000;
    let node = Node::start();
    let mut client = node.connect();
    client.run("TDIGEST.CREATE k");
    client.load_lines(COUNT, |n| format!("TDIGEST.ADD k {}", n * 7919 % COUNT)).unwrap();

    for (quantile, error_max) in [(0.001, 5.0), (0.5, 100.0), (0.99, 20.0), (0.999, 5.0)] {
        let reply = client.run(&format!("TDIGEST.QUANTILE k {quantile}"));
        let estimate: f64 = reply.texts()[0].parse().unwrap();
        assert!((estimate - quantile * COUNT as f64).abs() < error_max, "{quantile}: {estimate}");
    }
    assert!(client.run("MEMORY USAGE k").int() < 12_000);
}

#[test]
fn a_t_digest_handles_extremes() {
    let node = Node::start();
    let mut client = node.connect();
    let dialogue = r#"
        TDIGEST.CREATE k COMPRESSION 1
        TDIGEST.ADD k 7
        TDIGEST.QUANTILE k 0 0.5 1 => ["7", "7", "7"]
        TDIGEST.CDF k 6 7 8 => ["0", "0.5", "1"]
        TDIGEST.RANK k 7 => [(integer) 0]
        TDIGEST.TRIMMED_MEAN k 0.6 1 => 7
        TDIGEST.ADD k 1.7e308 -1.7e308 1.7e308 -1.7e308 1.7e308 -1.7e308 1.7e308"#;
    converse(&mut client, dialogue);
    assert!(client.run("TDIGEST.CREATE huge COMPRESSION 9223372036854775807").is_error());

    // Each merge doubles the 8 observations.
    client.load_lines(50, |_| "TDIGEST.MERGE k 1 k".to_owned()).unwrap();
    for write in ["TDIGEST.MERGE k 1 k", "TDIGEST.ADD k 1"] {
        assert_eq!(client.run(write).error(), "ERR T-Digest: overflow detected");
    }
    for read in ["QUANTILE k 0.1 0.5 0.9", "CDF k -1e308 0 1e308", "TRIMMED_MEAN k 0 1"] {
        let reply = client.ask(&format!("TDIGEST.{read}"));
        assert!(!reply.contains("nan") && !reply.contains("inf"), "{read}: {reply}");
    }
}
