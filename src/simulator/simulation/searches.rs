//! The search workload of a random run. One client increments counters in hashes while another
//! finds them with various queries. Each result must contain every key once, with a counter at
//! least as high as any value observed earlier. Other keys expire, are evicted, are renamed and
//! change type; for those, each node's indexes are compared with a scan of its keyspace.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use base::io::simulated;
use base::numbers::parse_f64;
use base::rng::Rng;
use engine::core::{Core, ModuleCore};
use json::document::Document;
use search::SearchAccess;
use search::index::Index;
use storage::value::ValueRef;

use super::history::{Anomaly, Finding};
use super::invariants::InvariantChecker;
use super::plan::pick;
use super::workload::{Client, fill};
use super::{Nodes, Reply, sleep, spawn};

const DEFINITIONS: [&str; 3] = [
    "FT.CREATE counters FILTER exists(@count) SCHEMA count NUMERIC kind TAG name TEXT \
     place VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    "FT.CREATE hashes SCHEMA n NUMERIC f3 TEXT",
    "FT.CREATE documents ON JSON SCHEMA $.n AS n NUMERIC",
];

const INCREASE: &str = "EVAL \"redis.call('HSET', KEYS[1], 'kind', 'k#', 'place', '##', \
                        'key', KEYS[1], 'name', 'counter') \
                        return redis.call('HINCRBY', KEYS[1], 'count', 1)\" 1";

/// Each finds all counters. A row has the fields `key` and `count`.
const QUERIES: [&str; 9] = [
    "FT.SEARCH counters * RETURN 2 key count LIMIT 0 99",
    "FT.SEARCH counters '@count:[1 +inf]' SORTBY count DESC LIMIT 0 99",
    "FT.SEARCH counters '@kind:{k*}=>[KNN 99 @place $at]' PARAMS 2 at ## LIMIT 0 99",
    "FT.SEARCH counters '@place:[VECTOR_RANGE 999 $at]' PARAMS 2 at ## DIALECT 2 LIMIT 0 99",
    "FT.AGGREGATE counters '@kind:{k0|k3|k6|k9}' LOAD 2 key count",
    "FT.AGGREGATE counters * LOAD 1 key GROUPBY 1 @key REDUCE SUM 1 @count AS count",
    "FT.SEARCH counters 'counter|count*' SCORER BM25STD.NORM RETURN 2 key count LIMIT 0 99",
    "FT.AGGREGATE counters * LOAD 1 key SORTBY 1 @count MAX 99 WITHCURSOR COUNT 2",
    // Each counter becomes 36 rows, so that a shard needs several batches. A row that is lost or
    // repeated changes the result.
    "FT.AGGREGATE counters * LOAD 1 key APPLY \"split('1,2,3,4,5,6')\" AS a APPLY @a AS b \
     GROUPBY 3 @a @b @key REDUCE SUM 1 @count AS count \
     GROUPBY 1 @key REDUCE SUM 1 @count AS sum APPLY @sum/36 AS count WITHCURSOR COUNT 3",
];

const OTHER_WRITES: [&str; 9] = [
    "HSET @item# n # f3 w#",
    "HSET @item# n x",
    "HPEXPIRE @item# 1## FIELDS 1 n",
    "PEXPIRE @item# 1###",
    "JSON.SET @item# $ '{\"n\":1#}'",
    "JSON.NUMINCRBY @item# $.n #",
    "RENAME @item# @item#",
    "COPY @item# @item# REPLACE",
    "DEL @item#",
];

/// What the clients know of a counter.
#[derive(Clone, Copy, Default)]
struct Bounds {
    seen: u64,
    attempts: u64,
}

pub struct Searches {
    nodes: Nodes,
    checker: Rc<InvariantChecker>,
    rng: RefCell<Rng>,
    end: Duration,
    pause: Duration,
    counters: RefCell<BTreeMap<String, Bounds>>,
}

impl Searches {
    /// The clients work until simulated time `end`, with pauses of up to `pause`.
    pub fn new(
        nodes: Nodes,
        checker: Rc<InvariantChecker>,
        rng: Rng,
        end: Duration,
        pause: Duration,
    ) -> Rc<Self> {
        Rc::new(Searches {
            nodes,
            checker,
            rng: rng.into(),
            end,
            pause,
            counters: RefCell::default(),
        })
    }

    pub async fn run(self: Rc<Self>, [writer, mut reader]: [Client; 2]) {
        spawn(Rc::clone(&self).write(writer));
        let tag = reader.tags()[0];
        let mut missing = DEFINITIONS.to_vec();
        while self.goes_on().await {
            if let Some(definition) = missing.pop() {
                reader.request(tag, definition.into()).await;
            }
            let before = self.counters.borrow().clone();
            match read_all(&mut reader, tag, self.choose(&QUERIES, tag)).await {
                Some(answer) => self.check_answer(&answer, before),
                // The index may have been lost, or never have been created.
                None if missing.is_empty() => missing.push(DEFINITIONS[0]),
                None => {}
            }
            let node = pick(&mut self.rng.borrow_mut(), &self.nodes.deployed());
            if let Some(Err(difference)) =
                self.nodes.look(node, |server| compare_indexes(&server.core))
            {
                self.find(Anomaly::CopiesDiffer, format!("node {node}: {difference}"));
            }
        }
    }

    async fn write(self: Rc<Self>, mut writer: Client) {
        while self.goes_on().await {
            let tag = pick(&mut self.rng.borrow_mut(), writer.tags());
            let key = self.choose(&["@counter#"], tag);
            self.counters.borrow_mut().entry(key.clone()).or_default().attempts += 1;
            let request = format!("{} {key}", self.choose(&[INCREASE], tag));
            if let Some(Reply::Integer(count)) = writer.request(tag, request).await {
                self.note_seen(&key, count as u64);
            }
            writer.request(tag, self.choose(&OTHER_WRITES, tag)).await;
        }
    }

    async fn goes_on(&self) -> bool {
        let pause_us = self.rng.borrow_mut().below(3 * self.pause.as_micros() as u64);
        sleep(Duration::from_micros(pause_us)).await;
        simulated::now() < self.end
    }

    /// Only writes have keys. In a query, `@` names a field.
    fn choose(&self, templates: &[&str], tag: &str) -> String {
        let rng = &mut self.rng.borrow_mut();
        let request = fill(pick(rng, templates), tag, rng);
        if request.starts_with("FT.") {
            request.replace(&format!("{{{tag}}}"), "@")
        } else {
            request
        }
    }

    fn note_seen(&self, key: &str, count: u64) {
        let mut counters = self.counters.borrow_mut();
        let bounds = counters.entry(key.into()).or_default();
        bounds.seen = bounds.seen.max(count);
        if count > bounds.attempts {
            self.find(
                Anomaly::Phantom,
                format!("{key} is {count} after {} writes", bounds.attempts),
            );
        }
    }

    fn check_answer(&self, answer: &Reply, before: BTreeMap<String, Bounds>) {
        simulated::trace(format_args!("a search finds {answer}"));
        let mut found = BTreeMap::new();
        for row in answer.elements().iter().filter(|row| matches!(row, Reply::Array(_))) {
            let field = |name| row.elements().chunks(2).find(|pair| pair[0].to_string() == name);
            let [key, count] = ["key", "count"].map(|name| field(name).expect(name)[1].to_string());
            let count: u64 = count.parse().expect("a counter");
            self.note_seen(&key, count);
            if found.insert(key, count).is_some() {
                self.find(Anomaly::Phantom, format!("a key comes twice in {answer}"));
            }
        }
        if answer.elements()[0] != Reply::Integer(found.len() as i64) {
            self.find(Anomaly::Phantom, format!("a wrong total in {answer}"));
        }
        for (key, Bounds { seen, .. }) in before {
            if found.get(&key).copied().unwrap_or(0) < seen {
                self.find(Anomaly::StaleRead, format!("{key} was {seen} before {answer}"));
            }
        }
    }

    fn find(&self, anomaly: Anomaly, what: String) {
        self.checker
            .report(Finding { anomaly, evidence: format!("{what} at {:?}", simulated::now()) });
    }
}

/// Returns the reply to a query. If that opens a cursor, returns all of its rows as one reply.
async fn read_all(reader: &mut Client, tag: &'static str, mut request: String) -> Option<Reply> {
    if !request.contains("WITHCURSOR") {
        return reader.request(tag, request).await;
    }

    let mut rows = Vec::new();
    loop {
        let reply = reader.request(tag, request).await?;
        let [batch, Reply::Integer(id)] = reply.elements() else { panic!("no cursor: {reply}") };
        rows.extend_from_slice(&batch.elements()[1..]);
        if *id == 0 {
            rows.insert(0, batch.elements()[0].clone());
            return Some(Reply::Array(rows));
        }
        request = format!("FT.CURSOR READ counters {id}");
    }
}

/// No query runs on these indexes, so they also have the keys that have expired but are stored.
fn compare_indexes(core: &Core) -> Result<(), String> {
    let is_compared = |index: &&Index| *index.name.bytes != *b"counters" && !index.is_backfilling();
    if core.keyspace.effects.journal.has_pending() {
        return Ok(());
    }
    for index in ModuleCore::of(core).search().indexes.iter().filter(is_compared) {
        let document = |id| {
            (index.documents.get(id).expect("a key").key.to_vec(), index.postings.number(0, id))
        };
        let mut indexed: BTreeMap<_, _> = index.postings.all().iter().map(document).collect();
        let mut scanned = scan(core, index);
        for key in index.unread_keys() {
            indexed.remove(key);
            scanned.remove(key);
        }
        if indexed != scanned {
            return Err(format!("{:?} has {indexed:?}, but the keys are {scanned:?}", index.name));
        }
    }
    Ok(())
}

/// The keys that belong into an index, each with its `n`.
fn scan(core: &Core, index: &Index) -> BTreeMap<Vec<u8>, Option<f64>> {
    let mut found = BTreeMap::new();
    let mut cursor = 0;
    loop {
        cursor = core.keyspace.db(index.name.db).scan_stored(cursor, |record| {
            let number = match (&*index.name.bytes, record.value()) {
                (b"hashes", ValueRef::Hash(hash)) => match hash.get(b"n") {
                    Some(n) => parse_f64(n.bytes(&mut itoa::Buffer::new())).map(Some),
                    None => Some(None),
                },
                (b"documents", value) => value.extension::<Document>().map(|document| {
                    Some(document.root().as_object()?.find(b"n")?.1.as_number()?.as_f64())
                }),
                _ => None,
            };
            found.extend(number.map(|number| (record.key().to_vec(), number)));
        });
        if cursor == 0 {
            return found;
        }
    }
}
