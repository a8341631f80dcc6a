//! The keys and values of random calls. The sets are small, so that calls meet the data of earlier
//! calls.

use redis_rust::testing::{Argument, ArgumentType, Command, Group};

/// The keys for one group of commands.
pub struct Kind {
    pub group: Group,
    /// Some keys are spelled like keywords.
    pub keys: [&'static str; 3],
    /// Commands that create a value at the key `@`.
    pub fill: &'static [&'static str],
}

pub const KINDS: &[Kind] = &[
    Kind { group: Group::String, keys: ["a", "1", "get"], fill: &["SET @ 10"] },
    Kind { group: Group::Bitmap, keys: ["bits", "b", "not"], fill: &["SET @ bits"] },
    Kind { group: Group::HyperLogLog, keys: ["hll", "hll2", "keys"], fill: &["PFADD @ a x y"] },
    Kind { group: Group::List, keys: ["list", "by", "limit"], fill: &["RPUSH @ 2 1 1 -7 2.5"] },
    Kind { group: Group::Set, keys: ["set", "set2", "store"], fill: &["SADD @ 1 2 -7 8 9"] },
    Kind {
        group: Group::Hash,
        keys: ["ha", "h1", "fields"],
        fill: &["HSET @ a 1 b 2 c 3 1 x", "HEXPIRE @ 50000 FIELDS 2 a c"],
    },
    Kind {
        group: Group::SortedSet,
        keys: ["zset", "zset2", "weights"],
        fill: &["ZADD @ 1 a 1 b 1 c 1 1 1 x"],
    },
    Kind {
        group: Group::Geo,
        keys: ["geo", "geo2", "storedist"],
        fill: &["GEOADD @ 1 1 a 1 1.01 b 2 1 c 1 1 1"],
    },
    Kind {
        group: Group::Stream,
        keys: ["stream", "streams", "count"],
        fill: &[
            "XADD @ 1-1 f v",
            "XADD @ 2-0 f v",
            "XADD @ 3-0 g v",
            "XADD @ 5-0 f v",
            "XGROUP CREATE @ g 0",
            "XREADGROUP GROUP g alice COUNT 2 STREAMS @ >",
        ],
    },
    Kind {
        group: Group::Extension("array"),
        keys: ["array", "array2", "rev"],
        fill: &["ARRING @ 6 x y 7 Ab 0.1 -2.5 a 12", "ARMSET @ 6 b 8 1.0"],
    },
    Kind {
        group: Group::Extension("json"),
        keys: ["doc", "doc2", "nx"],
        fill: &[r#"JSON.SET @ $ {"a":[1,2.5,[true],"x"],"n":2,"o":{"a":[0.1],"s":"x","t":false}}"#],
    },
    Kind {
        group: Group::Extension("bloom"),
        keys: ["bf", "bf2", "items"],
        fill: &["BF.INSERT @ CAPACITY 2 ITEMS a"],
    },
    Kind {
        group: Group::Extension("cuckoo"),
        keys: ["cf", "cf2", "nocreate"],
        fill: &["CF.INSERT @ CAPACITY 4 ITEMS a b c d e"],
    },
    Kind {
        group: Group::Extension("cms"),
        keys: ["cms", "cms2", "cell_size"],
        fill: &["CMS.INITBYDIM @ 3 2", "CMS.INCRBY @ a 5 b 2"],
    },
    Kind {
        group: Group::Extension("topk"),
        keys: ["topk", "topk2", "withcount"],
        fill: &["TOPK.RESERVE @ 3 2 2 0.7", "TOPK.ADD @ a b a"],
    },
    Kind {
        group: Group::Extension("tdigest"),
        keys: ["td", "td2", "override"],
        fill: &["TDIGEST.CREATE @ COMPRESSION 1", "TDIGEST.ADD @ 3 1 4 1 5 9 2 6 5 3 5 8"],
    },
    Kind {
        group: Group::Extension("search"),
        keys: ["sug", "sug2", "payload"],
        fill: &["FT.SUGADD @ a 1", "FT.SUGADD @ Ab 2 PAYLOAD p"],
    },
    Kind {
        group: Group::Extension("timeseries"),
        keys: ["ts", "ts2", "labels"],
        fill: &[
            "TS.CREATE @ CHUNK_SIZE 48 DUPLICATE_POLICY SUM LABELS a b",
            "TS.CREATERULE ts ts2 AGGREGATION twa 10",
            "TS.MADD @ 1 1 @ 2 0.1 @ 12 -3",
        ],
    },
    // Each key is also the option for its quantization.
    Kind {
        group: Group::Extension("vectorset"),
        keys: ["q8", "noquant", "bin"],
        fill: &[
            r#"VADD @ VALUES 3 1 2 3 a @ SETATTR {"n":1,"s":"ab","l":[2,"a"],"t":true}"#,
            r#"VADD @ VALUES 3 -4 0.3 2 b @ SETATTR {"t":null,"l":[],"s":"2","n":-1.5}"#,
            "VADD @ VALUES 3 0.7 -5 -1 c @",
        ],
    },
];

/// The kinds that servers without modules have, too.
pub fn built_in_kinds() -> &'static [Kind] {
    &KINDS[..KINDS.partition_point(|kind| !matches!(kind.group, Group::Extension(_)))]
}

/// Returns the kind of keys that a command works on. `None` if the command takes any key.
pub fn kind_of(command: &Command) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.group == command.group && !is_for_indexes(command))
}

/// Returns true for the search commands other than those for suggestions.
pub fn is_for_indexes(command: &Command) -> bool {
    command.group == Group::Extension("search") && !command.full_name.starts_with("ft.sug")
}

/// The usual values of an argument, and its edge values. Blanks separate the values. The generator
/// replaces the words in `<…>`.
pub struct Choices {
    pub usual: &'static str,
    pub edges: &'static str,
}

const INTEGER_EDGES: &str = "0 -1 -2 100 4294967296 9223372036854775807 -9223372036854775808";
const FLOAT_EDGES: &str = "0 -0 inf -inf 1e308 -1e308 5e-324 0.1 9007199254740993 1e17 0x10";
const BOUND_EDGES: &str = "9223372036854775807 -9223372036854775808 inf -inf 1.5 -1e4932 x";
const TEXT_EDGES: &str = "<empty> <long> <keyword> <keyword> <broken-hll> -0 007 1.5 \
                          9223372036854775807 -9223372036854775808";
const ID_EDGES: &str = "0 0-1 4-* 18446744073709551615-18446744073709551615 18446744073709551615 \
                        7-18446744073709551615 $ + -";

/// Returns the values for an argument. `None` if nobody has described them.
pub fn choices(command: &Command, argument: &Argument) -> Option<Choices> {
    let (usual, edges) = match (command.full_name, &*argument.display) {
        (_, name) if command.group == Group::Extension("array") => of_array(command, name)?,
        ("xreadgroup", "id") => ("> > > 0 1-1", ID_EDGES),
        ("xadd", "id") => ("4 6 7-* 8 9-1", ID_EDGES),
        ("xread" | "xreadgroup" | "ts.read", "milliseconds") => ("0", "100000 -1"),
        ("ts.read", "from-timestamp") => ("- + $ $ 13", INTEGER_EDGES),
        ("xautoclaim", "start") => ("0 - 2", ID_EDGES),
        ("delifeq", "value") => ("10 a 1", TEXT_EDGES),
        ("hscan" | "zscan", "cursor") => ("0", "0 x"),
        ("hscan" | "zscan", "count") => ("1000", "0 -1 x"),
        ("hscan" | "zscan", "pattern") => ("* a [a-c] ?", "<empty> <keyword>"),
        ("vadd", "attributes") => (r#"{"n":2} {"s":"a","n":0}"#, "{ 1 <long>"),
        ("vrange", "start") => ("- - [a (a [b (1", "+ [ a <empty>"),
        ("vrange", "end") => ("+ + [c (c [x (b", "- ( a <empty>"),
        ("vrandmember", "count") => ("1 2 9 -1 -7", "0 x 4294967296"),
        ("ft.create" | "ft.alter", "definition") => ("a TAG TEXT NUMERIC GEO", TEXT_EDGES),
        ("ft.sugadd", "score") => by_name("score", argument.kind)?,
        _ if command.group == Group::Extension("search") => ("a a ha *", TEXT_EDGES),
        ("cf.reserve" | "cf.insert" | "cf.insertnx", "capacity") => ("4 6 20", INTEGER_EDGES),
        ("cms.incrby", "increment") | ("cms.merge", "weight") => ("1 2 200 -1", INTEGER_EDGES),
        ("cms.initbydim" | "topk.reserve", "width") => ("1 3 3", INTEGER_EDGES),
        ("cms.loadchunk" | "topk.loadchunk", "chunk") => ("7 1234 bits", TEXT_EDGES),
        ("tdigest.add", "value") => by_name("score", argument.kind)?,
        ("tdigest.loadchunk", "chunk") => ("<centroids>", TEXT_EDGES),
        ("changes|apply", _) => ("a", TEXT_EDGES),
        ("setbit", "value") => ("0 1", "2"),
        ("sort" | "sort_ro", "pattern") => ("* h*->a h*->b # nosort", "<keyword>"),
        ("pfdebug", "subcommand") => ("todense encoding decode", "getreg"),
        ("function|restore", "serialized-value") => ("<libraries>", "<payload>"),
        ("migrate", "timeout") => ("20000", "20000"),
        ("migrate", "username" | "password") => ("default", "<keyword>"),
        ("client|list" | "client|kill", name) => of_filter(name.trim_start_matches("not-"))?,
        ("client|capa", _) => ("redirect REDIRECT x", TEXT_EDGES),
        ("commandlog|get", "count") => ("1 2 5 -1", INTEGER_EDGES),
        ("cluster|slot-stats", "metric") => ("key-count KEY-COUNT", "cpu-usec x <empty>"),
        ("cluster|slot-stats", "limit") => ("1 2 5 16384", INTEGER_EDGES),
        ("cluster|slot-stats", _) => by_name("slot", argument.kind)?,
        ("clusterscan", "cursor") => {
            ("0 0 0 0-{b}-0", "1 x 0-{a} 0-{a}-x x-{a}-7 0-{a}-0-0 <empty>")
        }
        ("clusterscan", "match-pattern") => ("* {b}* {a}* *1 ? b", "<empty> {* {b*}* [ab]"),
        ("clusterscan", "type") => ("string hash LIST set", "stream x <empty>"),
        ("hotkeys|start", "count") => ("1 1 2", INTEGER_EDGES),
        ("hotkeys|start", "k" | "ratio") => ("1 1 2 64", INTEGER_EDGES),
        ("hotkeys|start", "seconds") => ("10000 1000000", "0 -1 1000001"),
        // The SHA-1 of `return(1)`.
        ("script|show", _) => (
            "930269f31393d0be681588b6ab08dccee7d6bb67 930269F31393D0BE681588B6AB08DCCEE7D6BB67 0",
            TEXT_EDGES,
        ),
        (_, "min" | "max") if argument.kind == ArgumentType::String => {
            ("- + [a (a [b (c [x 0 1 -1", "[ (1 -inf +inf")
        }
        (_, name) => by_name(name, argument.kind)?,
    };
    Some(Choices { usual, edges })
}

fn of_array(command: &Command, name: &str) -> Option<(&'static str, &'static str)> {
    const INDEX_EDGES: &str = "-1 +1 01 -0 x - + <empty> 4095 4096 8388608 9223372036854775808 \
                               18446744073709551613 18446744073709551614 18446744073709551615";
    Some(match name {
        "start" | "end" if command.full_name == "argrep" => ("- - + + 0 3 7 40", INDEX_EDGES),
        "index" | "start" | "end" => ("0 0 1 2 3 5 7 8 9 12 40", INDEX_EDGES),
        "size" | "count" | "limit" => ("1 2 3 5 9 9 12", INTEGER_EDGES),
        "value" | "string" => ("a A b ab 1 7 -300 0.1 0.001 2.5 -0.0 1e30 0x10 inf", TEXT_EDGES),
        "pattern" => (
            r"a* ? [a-b] *.* ^a$ a|7 \d{2} (?i)^a. [[:upper:]] ^-?[0-9]+\.\d \<b [^a]+$",
            r"( [a a{256} a** (a)\1 \2 \ [b-a] a{2,1} <empty> <long>",
        ),
        _ => return None,
    })
}

/// The values for the filters of CLIENT. `peers::keyless` replaces the words that begin with `@`.
fn of_filter(name: &str) -> Option<(&'static str, &'static str)> {
    Some(match name {
        "client-id" => ("@id1 @id2 @id3 @id0", "0 -1 9223372036854775807 x"),
        "ip:port" | "addr" | "laddr" => ("@addr1 @addr2 @laddr0", "127.0.0.1:1 x <empty>"),
        "username" => ("alice default", "bob <empty>"),
        "maxage" | "idle" => ("100000", "0 -1 x 9223372036854775807"),
        "name" | "lib-name" | "lib-ver" => ("a b caller", "A <empty>"),
        "flags" => ("N P e T t tT", "Ne x q <empty>"),
        "capa" => ("r", "rr x <empty>"),
        "ip" => ("127.0.0.1", "127.0.0 127.0.0.2 ::1 <empty>"),
        "db" => ("0 1", "15 16 -1 x"),
        _ => return None,
    })
}

fn by_name(name: &str, kind: ArgumentType) -> Option<(&'static str, &'static str)> {
    Some(match name {
        "value" if kind == ArgumentType::Integer => ("1 7 200", INTEGER_EDGES),
        "value" | "element" | "member" | "field" | "pivot" => ("a b c 1 2 x", TEXT_EDGES),
        "increment" if kind == ArgumentType::Double => ("1 0.1 -2.5", FLOAT_EDGES),
        "ifeq-value" | "ifne-value" => ("10 10 a 1", TEXT_EDGES),
        // The digests of "10" and "a".
        "ifdeq-digest" | "ifdne-digest" => {
            ("d0698444ed39c832 E6C632B61E964E1F", "1 zzzzzzzzzzzzzzzz <keyword>")
        }
        "float" => ("1 0.1 -2.5 20", "0 -0 inf 1e4932 -1e4932 1e-30 9007199254740993 0x10"),
        "integer" => ("1 2 -3 20", INTEGER_EDGES),
        "lowerbound" => ("0 -5 11 12", BOUND_EDGES),
        "upperbound" => ("5 12 15 100", BOUND_EDGES),
        "score" | "weight" => ("1 1 2 0.1 -3", FLOAT_EDGES),
        "min" | "max" => ("-inf +inf 0 1 (1 2", FLOAT_EDGES),
        "count" | "increment" | "decrement" | "frequency" => ("1 2 3", INTEGER_EDGES),
        "index" | "start" | "stop" | "offset" => ("0 0 1 2 -1 9", INTEGER_EDGES),
        "entries-read" | "entries-added" => ("0 2 9 9223372036854775807", INTEGER_EDGES),
        "seconds" => ("10000 20000 0", INTEGER_EDGES),
        "milliseconds" | "ttl" | "ms" => ("10000000 20000000 0 1 3", INTEGER_EDGES),
        "unix-time-seconds" => ("4000000000 4000000001 1 <now-s>", INTEGER_EDGES),
        "unix-time-milliseconds" => ("4000000000000 4000000000001 1 <now-ms>", INTEGER_EDGES),
        "timeout" => ("0 1000", "-1"),
        "db" | "destination-db" | "index1" | "index2" => ("0 1", "2 -1"),
        "numkeys" | "numids" | "numfields" | "nummembers" | "numranges" | "num-vertices" => {
            ("<count>", "0 1 2 -1 9223372036854775807")
        }
        "slot" | "startslot" | "endslot" => ("0 3300 15495 16383", "-1 16384 x"),
        "num-members" => by_name("numkeys", kind)?,
        "exactly" | "maxcount" => ("1 2 3", INTEGER_EDGES),
        "maxsize" => ("1 100 150", INTEGER_EDGES),
        "fieldset-name" => ("one two", "<keyword> <empty>"),
        "encoding" => ("u8 i5 u1", "i64 u63 u64"),
        "longitude" | "latitude" => ("1 1.01 2 0.5 3", "0 -0 85.05112878 -180 180"),
        "radius" | "width" | "height" => ("5 200 5000", "0 1e308 inf"),
        "id" | "stream-id" | "last-id" | "lastid" | "max-deleted-id" => {
            ("1-1 2 3 5 6 9-1", ID_EDGES)
        }
        "pid" | "iid" => ("a a b", TEXT_EDGES),
        "idmp-duration" | "idmp-maxsize" => ("100 200 10000", "0 -1 86400 86401"),
        "threshold" => ("0 1 2 3 6 10", ID_EDGES),
        "group" => ("g g g h", "<keyword> <empty>"),
        "consumer" => ("alice bob carol", "<keyword> <empty>"),
        "min-idle-time" => ("0 0 1", INTEGER_EDGES),
        "serialized-value" => ("<payload>", "a"),
        "library-name" => ("one two", "three"),
        "function-code" => ("<library>", "a"),
        "host" => ("127.0.0.1", "127.0.0.1"),
        "port" => ("<port>", "<port>"),
        _ => of_modules(name)?,
    })
}

/// The values for the arguments that only the commands of modules have.
fn of_modules(name: &str) -> Option<(&'static str, &'static str)> {
    Some(match name {
        "path" => ("$ $..* $..a $.* .n o.s $.o.new $.a[-1] $..[?@>1]", ". $.a[::-2,0] $[ <long>"),
        "json" => (r#"1 "y" [0.1,true] {"a":[3],"n":null,"o":{"t":true}}"#, "null 1e308 { <empty>"),
        "factor" | "exponent" => ("2 0.5 -1", FLOAT_EDGES),
        "item" => ("a b c d e f <now-ms>", TEXT_EDGES),
        "error-rate" => ("0.01 0.2 1e-9", FLOAT_EDGES),
        "capacity" | "expansion" => ("1 2 3", INTEGER_EDGES),
        "bucketsize" | "maxiterations" | "depth" | "topk" | "compression" | "fingerprint" => {
            ("1 2 3", INTEGER_EDGES)
        }
        "cell-size" => ("1 2 4 8", INTEGER_EDGES),
        "error" | "probability" | "decay" => ("0.3 0.7 0.9", FLOAT_EDGES),
        "iterator" => ("1 5 9", INTEGER_EDGES),
        "chunk" => ("bits <bloom-header>", TEXT_EDGES),
        "sample-time" => ("1 2 5 12 13 20 35 36 50", "* 0 -1 x 9223372036854775807"),
        "first-time" | "last-time" => ("0 2 12 20 36", "- + -1 9223372036854775807"),
        "sample-value" | "addend" | "subtrahend" => ("1 1 2 0.1 -2.5 nan", FLOAT_EDGES),
        "retention" | "time-diff" | "alignment" => ("0 3 25", INTEGER_EDGES),
        "value-diff" => ("0 0.5 2", FLOAT_EDGES),
        "chunk-size" => ("48 4096", INTEGER_EDGES),
        "bucket-duration" => ("1 10 15", INTEGER_EDGES),
        "label" | "label-value" => ("a b", TEXT_EDGES),
        "aggregator" => ("avg sum min range countnan first last std.s twa", "x"),
        "aggregators" => ("avg twa last,countnan min,var.s,twa", "x , avg,"),
        "reducer" => ("sum max count std.p", "twa x"),
        "from-timestamp" => ("- 0 2 13", INTEGER_EDGES),
        "to-timestamp" => ("+ 12 36", INTEGER_EDGES),
        "align" => ("3 start end", INTEGER_EDGES),
        "min-count" | "max-count" => ("1 1 2", INTEGER_EDGES),
        "filter-expression" => ("a=b a=(a,b) b= b!=a", "a=( = a=() a"),
        "compaction" => ("ts ts2 ts2 labels", "a"),
        "dim" => ("2 3", INTEGER_EDGES),
        "num" => ("<count>", "<count> <count> 0 2 -1 65537"),
        "number" => ("1 2 -3 0.1 -0.7 13 4.32 -9", "0 0 -0 1e-30 1e15 0x10 nan"),
        "blob" => ("aaa?bbb@ccc> 123A456?789@ é0?0é@00é", "abcd abc <empty>"),
        "ef" | "effort" => ("50 200", "1 2 0 -1 1000000 1000001 x"),
        "numlinks" => ("16", "3 4 4096 4097 x"),
        "delta" => ("0.13 0.37 0.81", "0 -1 1 inf x"),
        "expression" => ("<filter>", "( .n> 1=1 .n==true <empty>"),
        "attributes" => {
            (r#"{"n":2,"s":"a"} {"l":[1,null],"t":false} {"n":"2", <empty>"#, TEXT_EDGES)
        }
        _ => return None,
    })
}

/// The values for other arguments of commands that do not write.
pub const ANY: Choices = Choices { usual: "0 1 2 a - + <keyword>", edges: TEXT_EDGES };
