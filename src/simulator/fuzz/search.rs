//! Definitions of indexes, documents, queries and aggregations.

use base::budget::{Budget, UNITS_PER_MS};
use base::resp::OwnedArgs;
use engine::core::ModuleCore;

use super::Seeds;
use super::amplified::expand;
use super::bench::Bench;

const SETUP: [&str; 6] = [
    "FT.CREATE h SCHEMA t TEXT INDEXEMPTY g TAG INDEXMISSING n NUMERIC SORTABLE p GEO \
     v VECTOR HNSW 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE",
    "FT.CREATE j ON JSON SCHEMA $..t AS t TEXT $.g AS g TAG $.n AS n NUMERIC \
     $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    "HSET a t running,dogs.run g x,y n 1 p 13.4,52.5 v abcd",
    "HSET b t the-Ünd-dog n -2.5e9 v 0000",
    r#"JSON.SET c $ {"t":["dogs","cat"],"g":true,"n":[1,2.5],"v":[[0.5],[2]]}"#,
    r#"JSON.SET d $ {"o":{"t":"run"},"g":["x",null],"v":[1e30]}"#,
];

/// Other commands could take any time.
const ALLOWED: [&[u8]; 4] = [b"FT.", b"HSET\t", b"JSON.SET\t", b"DEL\t"];

/// Each line is a command with tab-separated arguments, after [`expand`].
pub fn search(input: &[u8]) -> bool {
    let mut bench = Bench::new();
    bench.core.config.module_values.insert(search::directives::MAX_QUERY_MEMORY.name, 8 << 20);
    for line in SETUP {
        bench.line(line);
    }

    let input = expand(input);
    let lines = input.split(|&byte| byte == b'\n').take(8);
    let mut is_accepted = true;
    for line in lines.filter(|line| ALLOWED.iter().any(|name| line.starts_with(name))) {
        let reply = bench.run_in_transaction(&Vec::from_iter(line.split(|&byte| byte == b'\t')));
        let length = base::resp::Scanner::default().scan(&reply).ok().flatten();
        // FT.CONFIG SET replies in a task.
        assert!(length == Some(reply.len()) || reply == b"*1\r\n", "{}", reply.escape_ascii());
        is_accepted &= reply.starts_with(b"*1") && reply.get(4) != Some(&b'-');
    }
    is_accepted
}

/// Queries that together need every kind of round between a coordinator and the shards.
const QUERIES_IN_ROUNDS: [&str; 8] = [
    "FT.SEARCH h dog|ru* WITHSCORES",
    "FT.SEARCH h * LIMIT 30 300",
    "FT.SEARCH h %dog% SCORER BM25STD.NORM WITHSCORES LIMIT 35 3",
    "FT.SEARCH h * SORTBY n DESC LIMIT 30 5",
    "FT.SEARCH h dog=>[KNN\t40\t@v\t$v] PARAMS 2 v abce SCORER BM25STD.NORM LIMIT 1 2",
    "FT.AGGREGATE h dog ADDSCORES LOAD * LIMIT 35 9 WITHCURSOR COUNT 9",
    "FT.AGGREGATE h * SORTBY 1 @n MAX 39 FILTER @n>30 WITHCURSOR COUNT 9",
    "FT.AGGREGATE h * GROUPBY 1 @n REDUCE TOLIST 1 @t REDUCE QUANTILE 2 @n 0.5 WITHCURSOR COUNT 9",
];

/// The first byte selects a query. Each further group of four bytes corrupts what the coordinator
/// and the shard exchange: it has the number of the message, a position in two bytes, and a byte
/// to write there. The position after the end appends that byte, and 255 cuts the message short.
pub fn search_rounds(input: &[u8]) -> bool {
    let Some((&choice, edits)) = input.split_first() else { return false };
    let mut bench = Bench::new();
    bench.line(SETUP[0]);
    for n in 0..40 {
        bench.line(&format!("HSET k{n} t dog,run{n} n {n} v ab{}", 10 + n));
    }

    let mut sent = 0;
    let mut corrupt = |bytes: &mut Vec<u8>| {
        for edit in edits.chunks_exact(4).filter(|edit| usize::from(edit[0]) == sent) {
            let at = usize::from(u16::from_le_bytes([edit[1], edit[2]])) % (bytes.len() + 1);
            match bytes.get_mut(at) {
                None => bytes.push(edit[3]),
                Some(_) if edit[3] == u8::MAX => bytes.truncate(at),
                Some(byte) => *byte = edit[3],
            }
        }
        sent += 1;
    };

    let line = QUERIES_IN_ROUNDS[usize::from(choice) % QUERIES_IN_ROUNDS.len()];
    let words = Vec::from_iter(line.split(' ').map(|word| word.replace('\t', " ")));
    let args = OwnedArgs::from_parts(words.iter().map(String::as_bytes));
    let limit = Budget::new(100 * UNITS_PER_MS, 8 << 20);
    let reply = search::testing::run_in_rounds(
        ModuleCore::of(&bench.core),
        args.args(),
        limit,
        &mut corrupt,
    );
    assert!(reply.is_ok() || !edits.is_empty(), "{line}: {reply:?}");
    reply.is_ok()
}

pub fn round_seeds() -> Seeds {
    let mut seeds = Vec::from_iter((0..QUERIES_IN_ROUNDS.len() as u8).map(|choice| vec![choice]));
    // The fetched rows are missing, so the search is repeated.
    seeds.push(vec![3, 3, 9, 0, u8::MAX]);
    seeds
}

#[test]
fn corrupt_rounds_do_not_panic() {
    let mut rng = base::rng::Rng::seeded(1);
    for _ in 0..40 {
        let mut input = vec![rng.below(256) as u8];
        for _ in 0..1 + rng.below(3) {
            let [position, byte] = [256, 8].map(|bound| rng.below(bound) as u8);
            input.extend([rng.below(6) as u8, position, rng.below(2) as u8, byte]);
        }
        redis_rust::testing::register_modules();
        search_rounds(&input);
    }
}

/// Returns the commands that precede each input, in the format of an input.
#[cfg(test)]
pub fn setup_lines() -> Vec<u8> {
    (SETUP.join("\n").replace(' ', "\t") + "\n").into()
}

pub fn seeds() -> Seeds {
    let seeds = [
        "FT.SEARCH;h;(dog|ru*) -@g:{z|*y} ~%cot% @n:[(0 +inf];WITHSCORES;SCORER;TFIDF;LIMIT;0;5",
        "FT.SEARCH;h;@t:(\"dogs run\" w'd?g*')=>{$slop:1} | ismissing(@g) | @n>=2;DIALECT;2",
        "FT.SEARCH;h;dog;SUMMARIZE;FRAGS;2;LEN;1;HIGHLIGHT;TAGS;<;>;SORTBY;t;DESC;WITHSORTKEYS",
        "FT.SEARCH;h;@p:[13 52 99 km]=>[KNN 2 @v $v EF_RUNTIME 3 AS d];PARAMS;2;v;abce;INKEYS;1;a",
        "FT.SEARCH;j;@v:[VECTOR_RANGE 9 $v]=>{$YIELD_DISTANCE_AS:d};PARAMS;2;v;0000;DIALECT;3;\
         RETURN;4;d;$..t;AS;x",
        "FT.AGGREGATE;h;*;GROUPBY;1;@g;REDUCE;QUANTILE;2;@n;0.5;AS;q;REDUCE;TOLIST;1;@t;\
         REDUCE;FIRST_VALUE;3;@t;BY;@n;REDUCE;STDDEV;1;@n;SORTBY;2;@q;DESC;MAX;3",
        "FT.AGGREGATE;h;dog;ADDSCORES;LOAD;*;APPLY;format('%s',substr(upper(@t),1,-2));AS;a;\
         APPLY;split(timefmt(@n^2%7,'%F %T'));AS;b;FILTER;exists(@g)&&year(@n)!=2;\
         WITHCURSOR;COUNT;1",
        "FT.AGGREGATE;h;@g:{x};APPLY;geodistance(@p,1,2)+parsetime('1999','%Y');AS;a;\
         APPLY;case(1,matched_terms(),dayofyear(@n));AS;b;LIMIT;0;1",
        "FT.HYBRID;h;SEARCH;dog;SCORER;BM25STD.NORM;YIELD_SCORE_AS;a;VSIM;@v;$v;KNN;2;K;2;FILTER;3;\
         @n:[0 9];POLICY;ADHOC;COMBINE;LINEAR;4;ALPHA;1;BETA;2;LOAD;1;@t;SORTBY;1;@a;\
         PARAMS;2;v;abce",
        "FT.HYBRID;j;SEARCH;run;VSIM;@v;$v;RANGE;2;RADIUS;9;COMBINE;RRF;2;WINDOW;3;PARAMS;2;v;0000",
        "FT.CREATE;i;SCHEMA;v;VECTOR;SVS-VAMANA;10;TYPE;FLOAT16;DIM;2;DISTANCE_METRIC;IP;\
         COMPRESSION;LeanVec4x8;REDUCE;1\nFT.INFO;i",
        "FT.CREATE;i;SCHEMA;s;GEOSHAPE;s;AS;f;GEOSHAPE;FLAT\n\
         HSET;e;s;POLYGON((170 0,-170 0,-170 9,170 9),(171 1,172 1,172 2))\nHSET;f;s;POINT(1 2)\n\
         FT.SEARCH;i;@s:[WITHIN $p]|@f:[CONTAINS $p] -@s:[DISJOINT $p];\
         PARAMS;2;p;POLYGON((170 0,175 0,175 5,170 0));DIALECT;3",
        "FT.PROFILE;h;SEARCH;QUERY;dog\nFT.PROFILE;j;AGGREGATE;LIMITED;QUERY;*;GROUPBY;1;@g",
        "FT.AGGREGATE;h;*;GROUPBY;1;@g;REDUCE;COLLECT;12;FIELDS;2;@t;@n;DISTINCT;SORTBY;2;@n;DESC;\
         LIMIT;0;2;AS;c;GROUPBY;1;@c;REDUCE;COLLECT;2;FIELDS;*",
        "FT.CREATE;i;PREFIX;1;a;FILTER;@n>0;LANGUAGE;german;SCORE_FIELD;n;STOPWORDS;1;x;SCHEMA;\
         t;AS;u;TEXT;WEIGHT;2;g;TAG;SEPARATOR;.\nFT.ALTER;i;SCHEMA;ADD;p;GEO\nFT.INFO;i\n\
         FT.SEARCH;i;run\nFT.DROPINDEX;i;DD",
        "HSET;a;t;new\\ text;p;1,2;n;inf\nJSON.SET;c;$.v;[3]\nDEL;b\nFT.TAGVALS;j;g",
        "FT.SYNUPDATE;h;s;dog;cat\nFT.ALIASADD;k;h\nFT.ALIASLIST;h\n\
         FT.EXPLAIN;k;cat\nFT.DICTADD;d;dig\n\
         FT.SPELLCHECK;k;dag;DISTANCE;2;TERMS;INCLUDE;d",
    ];
    seeds.map(|seed| seed.replace(';', "\t").into()).into()
}
