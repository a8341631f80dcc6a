//! KNN queries with filters, on an index that is large enough to have an HNSW graph.

use common::search::{figure, say};
use common::{Client, Node, Reply, number, wait_until};

const DOCUMENTS: u64 = 4000;
/// Filters that about half of the documents pass, wherever their vectors are.
const WIDE_FILTERS: [&str; 8] = [
    "@g:{g0}",
    "@n:[0 49]",
    "@t:red",
    "\"red fox\"",
    "gre*",
    "-\"red fox\"",
    "@p:[10 50 5 km]",
    "(@g:{g0} @n:[0 79]) | (green @n:[80 99])",
];

/// The vector of document `n` consists of the four digits of `n`.
fn zoo() -> (Node, Client) {
    let node = Node::configured(&[]);
    let mut client = node.connect();
    client.run(
        "FT.CREATE i SCHEMA t TEXT u TEXT g TAG n NUMERIC id NUMERIC p GEO \
         v VECTOR HNSW 10 TYPE INT8 DIM 4 DISTANCE_METRIC L2 M 6 EF_CONSTRUCTION 16",
    );

    let document = |id: u64| {
        let mut rng = fastrand::Rng::with_seed(id);
        let text = if rng.bool() { "red,fox" } else { "fox,green" };
        let longitude = 10 + rng.u8(..2);
        let fields = format!("t {text} g g{} n {} p {longitude},50", rng.u8(..2), rng.u8(..100));
        format!("HSET k{id} {fields} id {id} v {id:04}")
    };
    client.load_lines(DOCUMENTS, document).unwrap();
    wait_until("the graph", || figure(&mut client, "i", "vector_backlog") == 0);
    (node, client)
}

fn request(filter: &str, vector: &str, attributes: &str) -> String {
    format!(
        "FT.SEARCH i '({filter})=>[KNN 10 @v $v {attributes} AS d]' PARAMS 2 v {vector} \
         SORTBY d RETURN 1 d DIALECT 2"
    )
}

fn distances(reply: &Reply) -> Vec<u32> {
    let rows = reply.items().iter().skip(2).step_by(2);
    rows.map(|row| row.items()[1].text().parse().unwrap()).collect()
}

/// Runs a query whose steps take one event-loop iteration each, and returns their number.
fn count_steps(client: &mut Client, request: &str) -> u64 {
    let before = number(client, "eventloop_cycles");
    assert_eq!(distances(&say(client, request)).len(), 10, "{request}");
    number(client, "eventloop_cycles") - before
}

#[test]
fn any_filter_finds_the_nearest_matches_and_a_wide_one_is_cheap() {
    let (_node, mut client) = zoo();
    // The first of these passes half of the documents, but none near the first query vector.
    let other_filters = ["@id:[2000 +inf]", "@n:[7 7]", "@id:[5 8]", "\"fox red\"", "*"];
    for filter in WIDE_FILTERS.iter().chain(&other_filters) {
        for vector in ["0444", "3172"] {
            let exact = say(&mut client, &request(filter, vector, "HYBRID_POLICY ADHOC_BF"));
            let found = say(&mut client, &request(filter, vector, "EF_RUNTIME 20"));
            assert_eq!(distances(&found), distances(&exact), "{filter}");
        }
    }
    let among_keys = request("@id:[0 3000]", "0000", "") + " INKEYS 3 k2 k3000 k3001";
    assert_eq!(distances(&say(&mut client, &among_keys)), [4, 9]);

    client.run("CONFIG SET search-slice-us 20");
    let unfiltered = count_steps(&mut client, &request("*", "1555", ""));
    for filter in WIDE_FILTERS {
        let steps = count_steps(&mut client, &request(filter, "1555", ""));
        assert!(steps < 4 * unfiltered, "{filter}: {steps} steps against {unfiltered}");
    }
}

/// The writer keeps moving the nearest matches out of the filter, and far ones into it.
#[test]
fn a_filtered_search_shows_one_moment_while_its_hits_change() {
    const SWAP: &str = "for i = 0, 29 do \
                          redis.call('HSET', 'k' .. i, 'u', ARGV[1]) \
                          redis.call('HSET', 'k' .. 3970 + i, 'u', ARGV[2]) \
                        end";
    let (node, mut writer) = zoo();
    let query = request("-@u:out", "0000", "EF_RUNTIME 20");
    let states = [["in", "out"], ["out", "in"]];
    let expected = states.map(|[near, far]| {
        writer.call(&["EVAL", SWAP, "0", near, far]);
        distances(&say(&mut writer, &request("-@u:out", "0000", "HYBRID_POLICY ADHOC_BF")))
    });
    assert_ne!(expected[0], expected[1]);

    writer.run("CONFIG SET search-slice-us 5");
    let mut reader = node.connect();
    let asked = std::thread::spawn(move || [(); 10].map(|()| distances(&say(&mut reader, &query))));
    for [near, far] in states.iter().cycle().take_while(|_| !asked.is_finished()) {
        writer.call(&["EVAL", SWAP, "0", near, far]);
    }
    for found in asked.join().unwrap() {
        assert!(expected.contains(&found), "{found:?}");
    }
}
