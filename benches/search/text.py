"""Full-text search, sorting and grouping, compared with tantivy and with SQLite's FTS5."""

import dataclasses
import os
import random
import sqlite3
import statistics
import tempfile

import tantivy

from corpus import STOP_WORDS, WordStatistics, make_documents
from report import cpu_us, least_of_rounds, mean_cost_us, print_head, print_row
from server import Server

CREATE_INDEX = (
    "FT.CREATE i PREFIX 1 d: SCHEMA body TEXT name TAG SORTABLE cat TAG SORTABLE "
    "ts NUMERIC SORTABLE price NUMERIC SORTABLE"
).split()
PAGE_SIZE = 10
TANTIVY_HEAP_BYTES = 1_000_000_000
RANKED_SQL = "select rowid from f where f match ? order by rank limit 10"
# SQLite is slow on most ranked queries, so it runs only the first few of each load.
SQL_QUERIES_MAX = 5


class Tantivy:
    """An index with the same tokenization as ours: lowercase, stop words and English stems."""

    def __init__(self, documents, directory):
        builder = tantivy.SchemaBuilder()
        builder.add_text_field("body", tokenizer_name="english")
        for field in "name", "cat":
            builder.add_text_field(field, tokenizer_name="raw", fast=True, index_option="basic")
        for field in "ts", "price":
            builder.add_integer_field(field, indexed=True, fast=True)
        self.schema = builder.build()

        analyzer = (
            tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple())
            .filter(tantivy.Filter.lowercase())
            .filter(tantivy.Filter.custom_stopword(STOP_WORDS))
            .filter(tantivy.Filter.stemmer("english"))
        )
        self.index = tantivy.Index(self.schema, directory)
        self.index.register_tokenizer("english", analyzer.build())

        # The conversion from Python objects is not part of the indexing time.
        converted = [tantivy.Document.from_dict(doc._asdict(), self.schema) for doc in documents]
        before = cpu_us()
        writer = self.index.writer(TANTIVY_HEAP_BYTES, num_threads=1)
        for document in converted:
            writer.add_document(document)
        writer.commit()
        writer.wait_merging_threads()
        self.indexing_us = cpu_us() - before

        self.size_bytes = sum(entry.stat().st_size for entry in os.scandir(directory))
        self.index.reload()
        self.searcher = self.index.searcher()

    def parse(self, text):
        return self.index.parse_query(text, ["body"])


class Sqlite:
    """A table `d` with an index on each column, and a full-text index `f` without the texts."""

    def __init__(self, documents):
        self.database = sqlite3.connect(":memory:")
        before = cpu_us()
        self.run("create table d(id integer primary key, name, cat, ts, price)")
        self.run("create virtual table f using fts5(body, content='', tokenize='porter')")

        rows = ((id, doc.name, doc.cat, doc.ts, doc.price) for id, doc in enumerate(documents))
        self.database.executemany("insert into d values(?, ?, ?, ?, ?)", rows)
        texts = ((id, doc.body) for id, doc in enumerate(documents))
        self.database.executemany("insert into f(rowid, body) values(?, ?)", texts)

        for column in "name", "cat", "ts", "price":
            self.run(f"create index by_{column} on d({column})")
        self.run("insert into f(f) values('optimize')")
        self.run("analyze")
        self.database.commit()
        self.indexing_us = cpu_us() - before
        self.size_bytes = self.run("pragma page_count")[0][0] * self.run("pragma page_size")[0][0]

    def run(self, statement, *parameters):
        return self.database.execute(statement, parameters).fetchall()


@dataclasses.dataclass
class Load:
    """The same queries for each engine. An engine without an equivalent has none."""

    name: str
    commands: list
    tantivy_queries: list = ()
    # Each is a statement followed by its parameters.
    sql_queries: list = ()
    # The arguments of tantivy's `search` that choose the order.
    order: dict = dataclasses.field(default_factory=dict)
    # If set, tantivy runs this aggregation instead of a search.
    aggregation: dict = None


def search(query, *options):
    return ("FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", 2, *options)


def ranked_loads(engine, rare, middle, common, phrases):
    """Yields the queries for the ten best matches by BM25."""

    def load(name, our_queries, their_queries):
        return Load(
            name,
            [search(query) for query in our_queries],
            [engine.parse(query) for query in their_queries],
            [(RANKED_SQL, query) for query in their_queries],
        )

    def union(name, word_lists):
        return load(name, map("|".join, word_lists), list(map(" OR ".join, word_lists)))

    rng = random.Random(3)

    def mix(common_count, middle_count, rare_count):
        words = rng.sample(common, common_count) + rng.sample(middle, middle_count)
        return words + rng.sample(rare, rare_count)

    yield load("A rare word", rare, rare)
    yield load("A word", middle, middle)
    yield load("A frequent word", common, common)

    pairs = [mix(2, 0, 0) for _ in range(20)]
    yield load("AND of 2 frequent words", map(" ".join, pairs), list(map(" AND ".join, pairs)))
    yield union("OR of 2 words", [mix(0, 2, 0) for _ in range(20)])
    yield union("OR of 8 words", [mix(3, 3, 2) for _ in range(8)])
    yield union("OR of 30 words", [mix(8, 12, 10) for _ in range(3)])

    quoted = [f'"{phrase}"' for phrase in phrases]
    yield load("A phrase", quoted, quoted)


def pattern_loads(engine, rare, middle):
    """tantivy does not score patterns. So only SQLite ranks a prefix, and the others only count."""
    prefixes = [word[:3] + "*" for word in middle[:10]]
    yield Load(
        "A prefix of 3 letters",
        [search(prefix) for prefix in prefixes],
        sql_queries=[(RANKED_SQL, prefix) for prefix in prefixes],
    )

    words = [word for word in rare if len(word) > 6][:4]
    for distance in 1, 2:
        marks = "%" * distance
        yield Load(
            f"Count fuzzy matches at distance {distance}",
            [search(marks + word + marks, "LIMIT", 0, 0) for word in words],
            [
                tantivy.Query.fuzzy_term_query(engine.schema, "body", word, distance, False)
                for word in words
            ],
        )

    suffixes = [word[-5:] for word in words]
    yield Load(
        "Count the matches of a suffix",
        [search("*" + suffix, "LIMIT", 0, 0) for suffix in suffixes],
        [tantivy.Query.regex_query(engine.schema, "body", ".*" + suffix) for suffix in suffixes],
    )


def filter_loads(engine, common):
    yield Load(
        "A tag",
        [search("@cat:{c2}")] * 20,
        [engine.parse("cat:c2")] * 20,
        [("select id from d where cat = ? limit 10", "c2")] * 20,
    )

    for share, width in ("1%", 1000), ("50%", 50_000):
        ranges = [(low, low + width) for low in (0, 20_000, 40_000)]
        yield Load(
            f"A numeric range of {share}",
            [search(f"@price:[{low} {high}]") for low, high in ranges],
            [engine.parse(f"price:[{low} TO {high}]") for low, high in ranges],
            [("select count(*) from d where price between ? and ?", *ends) for ends in ranges],
        )

    yield Load(
        "A word, a tag and a range of 50%",
        [search(word + " @cat:{c1} @price:[0 50000]") for word in common],
        [engine.parse(word + " AND cat:c1 AND price:[0 TO 50000]") for word in common],
    )
    yield Load(
        "Two tags and a range of 50%",
        [search("@cat:{c1|c2} @price:[0 50000]")] * 3,
        [engine.parse("(cat:c1 OR cat:c2) AND price:[0 TO 50000]")] * 3,
    )


def sorted_loads(engine):
    for name, field, direction in [
        ("The 10 newest", "ts", "DESC"),
        ("The 10 cheapest", "price", "ASC"),
        ("The first 10 by name", "name", "ASC"),
    ]:
        order = tantivy.Order.Desc if direction == "DESC" else tantivy.Order.Asc
        yield Load(
            name,
            [search("*", "SORTBY", field, direction)] * 2,
            [tantivy.Query.all_query()] * 2,
            [(f"select id from d order by {field} {direction} limit 10",)] * 2,
            order={"order_by_field": field, "order": order},
        )

    yield Load(
        "The 10 newest with a tag",
        [search("@cat:{c1}", "SORTBY", "ts", "DESC")] * 3,
        [engine.parse("cat:c1")] * 3,
        [("select id from d indexed by by_ts where cat = ? order by ts desc limit 10", "c1")] * 3,
        order={"order_by_field": "ts", "order": tantivy.Order.Desc},
    )


def grouping_loads(engine, word):
    def group(query, *reducer):
        return [("FT.AGGREGATE", "i", query, "GROUPBY", 1, "@cat", "REDUCE", *reducer)]

    by_category = {"terms": {"field": "cat", "size": 100}}
    everything = [tantivy.Query.all_query()] * 2
    yield Load(
        "Count by tag",
        group("*", "COUNT", 0),
        everything,
        [("select cat, count(*) from d group by cat",)],
        aggregation=by_category,
    )
    yield Load(
        "Average by tag",
        group("*", "AVG", 1, "@price"),
        everything,
        [("select cat, avg(price) from d group by cat",)],
        aggregation={**by_category, "aggs": {"mean": {"avg": {"field": "price"}}}},
    )
    yield Load(
        "Count the matches of a frequent word by tag",
        group(word, "COUNT", 0),
        [engine.parse(word)] * 2,
        [("select cat, count(*) from f join d on id = f.rowid where f match ? group by cat", word)],
        aggregation=by_category,
    )


def all_loads(engine, documents):
    frequencies = WordStatistics(documents)
    rare = frequencies.words(share=0.0002, count=100)
    middle = frequencies.words(share=0.005, count=40)
    common = frequencies.words(share=0.05, count=20)
    return [
        *ranked_loads(engine, rare, middle, common, frequencies.phrases()),
        *pattern_loads(engine, rare, middle),
        *filter_loads(engine, common),
        *sorted_loads(engine),
        *grouping_loads(engine, common[0]),
    ]


def measure(load, server, engine, sqlite, rounds):
    """Returns the CPU time per query of each engine, or None if it lacks the load."""

    def run_tantivy(query):
        if load.aggregation:
            engine.searcher.aggregate(query, {"groups": load.aggregation})
        else:
            # FT.SEARCH always counts all matches, so tantivy must too.
            engine.searcher.search(query, PAGE_SIZE, count=True, **load.order)

    measurements = {"ours": lambda: server.cost_us(load.commands)}
    if load.tantivy_queries:
        measurements["tantivy"] = lambda: mean_cost_us(run_tantivy, load.tantivy_queries)
    if load.sql_queries:
        queries = load.sql_queries[:SQL_QUERIES_MAX]
        measurements["sqlite"] = lambda: mean_cost_us(lambda query: sqlite.run(*query), queries)

    costs = least_of_rounds(measurements, rounds)
    return [costs.get(name) for name in ("ours", "tantivy", "sqlite")]


def print_comparison(name, values):
    """Prints a row, and returns the ratio of the first value to the least of the others."""
    ours, *others = values
    ratio = ours / min(value for value in others if value is not None)
    print_row(name, [*values, ratio])
    return ratio


def store(server, documents):
    """Writes the documents as hashes. Returns the CPU time and the memory of the server."""

    def command(id, document):
        fields = [part for pair in document._asdict().items() for part in pair]
        return ("HSET", f"d:{id}", *fields)

    server.pipeline(command(id, document) for id, document in enumerate(documents))
    return server.cpu_us(), server.used_memory()


def restart(server, first_search=None):
    """Returns the CPU time in ms from a start with a snapshot until the first reply."""
    server.call("SAVE")
    server.kill()
    server.start()
    if first_search:
        server.call(*first_search, "TIMEOUT", 0)
    return server.cpu_us() / 1000


def run(options):
    documents = make_documents(options.documents, options.text_file)
    count = len(documents)

    # The libraries do not store the texts. So we subtract what the hashes cost without an index.
    with Server(options.binary, options.port) as server:
        keys_us, keys_bytes = store(server, documents)
        keys_restart_ms = restart(server)

    with Server(options.binary, options.port) as server, tempfile.TemporaryDirectory() as directory:
        server.call(*CREATE_INDEX)
        total_us, total_bytes = store(server, documents)
        engine = Tantivy(documents, directory)
        sqlite = Sqlite(documents)

        columns = ["redis-rust", "tantivy", f"SQLite {sqlite3.sqlite_version}", "Ratio to the best"]
        print_head(f"{count:,} documents, µs of CPU time", columns)
        indexing = [total_us - keys_us, engine.indexing_us, sqlite.indexing_us]
        ratios = [print_comparison("Index a document", [time / count for time in indexing])]

        loads = all_loads(engine, documents)
        for load in loads:
            costs = measure(load, server, engine, sqlite, options.rounds)
            ratios.append(print_comparison(load.name, costs))
        print_row("**Geometric mean**", [None, None, None, statistics.geometric_mean(ratios)])
        print_row("**Worst ratio**", [None, None, None, max(ratios)])

        print_head("Size of the index", columns)
        sizes = [total_bytes - keys_bytes, engine.size_bytes, sqlite.size_bytes]
        print_comparison("Bytes per document", [size / count for size in sizes])

        columns = ["Until the first search", "Until the first GET, without an index", "Ratio"]
        print_head("Restart", columns)
        search_restart_ms = restart(server, loads[0].commands[0])
        print_comparison("ms of CPU time", [search_restart_ms, keys_restart_ms])
