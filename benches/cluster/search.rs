//! The cost of queries on one node, and on three shards with the same documents.

use bench::{Options, Result, Rows, Server, Spec, Subcommand, Table, rounds};
use harness::Client;
use harness::process::{free_port, loopback};

use crate::forming::form;

pub const SUBCOMMAND: Subcommand = Subcommand {
    name: "search",
    about: "Queries of one client on hashes with a TEXT, a TAG, a NUMERIC and a VECTOR field.\n\
            The time of the cluster is that of all its nodes together.",
    options: &[rounds("3"), ("documents N", "100000", "each has eight words")],
    run,
};

const INDEX: &str = "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC \
                     v VECTOR FLAT 6 TYPE UINT8 DIM 64 DISTANCE_METRIC L2";

/// A name, the number of calls, and the request. An underscore is a space within an argument.
const QUERIES: [(&str, u32, &str); 6] = [
    ("one document", 3000, "FT.SEARCH i @n:[7_7]"),
    ("a rare word", 2000, "FT.SEARCH i w2000"),
    ("a word in 2 %", 500, "FT.SEARCH i w40"),
    ("* with SORTBY", 50, "FT.SEARCH i * SORTBY n DESC"),
    ("GROUPBY", 8, "FT.AGGREGATE i * GROUPBY 1 @g REDUCE AVG 1 @n"),
    ("exact KNN", 40, "FT.SEARCH i *=>[KNN_10_@v_$v] RETURN 1 n PARAMS 2 v VECTOR"),
];

/// One node, or all nodes of a cluster.
struct Side {
    nodes: Vec<Server>,
    port: u16,
}

fn run(options: &Options) -> Result {
    let documents = options.get("documents")?;
    Table::new("µs", options).measure_started(
        "",
        |spec| start(spec, documents),
        |_, it| measure(it),
    )
}

fn vector(rng: &mut fastrand::Rng) -> String {
    (0..64).map(|_| rng.alphabetic()).collect()
}

/// The words follow Zipf's law.
fn document(key: u64) -> String {
    let rng = &mut fastrand::Rng::with_seed(key);
    let words: Vec<_> = (0..8).map(|_| format!("w{:.0}", 20_000f64.powf(rng.f64()))).collect();
    let (text, tag, number) = (words.join(","), rng.u32(..36), key * 7919 % 100_003);
    format!("HSET doc:{key} t {text} g g{tag} n {number} v {}", vector(rng))
}

fn start(spec: &Spec, documents: u64) -> Result<[Side; 2]> {
    let (single, port) = (spec.start()?, free_port());
    let nodes = form(&[&spec.with(&format!("--standalone-port {port}")), spec, spec], 3)?;
    let sides = [Side { port: single.port, nodes: vec![single] }, Side { nodes, port }];
    for side in &sides {
        let mut client = Client::open(loopback(side.port))?;
        client.query_line(INDEX)?;
        client.load_lines(documents, document)?;
    }
    Ok(sides)
}

impl Side {
    fn cost_us(&self, calls: u32, request: &str) -> Result<f64> {
        let request = request.replace("VECTOR", &vector(&mut fastrand::Rng::with_seed(1)));
        let words: Vec<_> = request.split(' ').map(|word| word.replace('_', " ")).collect();
        let seconds = || self.nodes.iter().map(Server::cpu_seconds).sum::<Result<f64>>();
        let (mut client, before) = (Client::open(loopback(self.port))?, seconds()?);
        for _ in 0..calls {
            client.query(&words)?;
        }
        Ok((seconds()? - before) * 1e6 / f64::from(calls))
    }
}

fn measure([single, cluster]: &[Side; 2]) -> Result<Rows> {
    let mut rows = Vec::new();
    for (name, calls, request) in QUERIES {
        let alone = single.cost_us(calls, request)?;
        rows.extend([
            (name, alone),
            ("  three shards / one node", cluster.cost_us(calls, request)? / alone),
        ]);
    }
    Ok(rows)
}
