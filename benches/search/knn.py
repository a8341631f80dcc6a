"""The cost of a KNN query with a filter that half of the documents pass, against no filter."""

import functools
import random
import struct

from report import least_of_rounds, print_head, print_row
from server import Server

# Few dimensions make the search cheap, so that the cost of a filter shows most clearly.
DIMENSIONS = 16
NEIGHBOURS = 10
QUERIES = 200
# An exact query scans all matches, so the recall is measured on fewer queries.
RECALL_QUERIES = 10
CREATE_INDEX = (
    "FT.CREATE i SCHEMA body TEXT color TAG price NUMERIC place GEO "
    f"v VECTOR HNSW 8 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2 EF_CONSTRUCTION 32"
).split()
FILTERS = {
    "No filter": "*",
    "A tag": "@color:{red}",
    "A numeric range": "@price:[0 499]",
    "A word": "@body:manual",
    "A phrase": '"quick start"',
    "A prefix": "manu*",
    "A negation": "-@color:{red}",
    "A circle": "@place:[10 50 100 km]",
    "A combination": '(@color:{red} @price:[0 499]) | (-@color:{red} "quick start")',
}


def random_vector(rng):
    return struct.pack(f"<{DIMENSIONS}f", *(rng.random() for _ in range(DIMENSIONS)))


def write_command(rng, id):
    """Each property is independent of the others and of the vector."""
    phrase = rng.choice(["quick start", "start quick"])
    kind = rng.choice(["manual", "tutorial"])
    longitude = rng.choice([10, 20]) + rng.random() / 2
    fields = {
        "body": f"page {rng.randrange(1000)} of the {phrase} {kind}",
        "color": rng.choice(["red", "green"]),
        "price": rng.randrange(1000),
        "place": f"{longitude:.5f},50",
        "v": random_vector(rng),
    }
    return ("HSET", f"d:{id}", *(part for pair in fields.items() for part in pair))


def search(condition, vector, attributes=""):
    query = f"({condition})=>[KNN {NEIGHBOURS} @v $v {attributes}]"
    return ("FT.SEARCH", "i", query, "NOCONTENT", "PARAMS", 2, "v", vector, "DIALECT", 2)


def recall(server, condition, vectors):
    """Returns the share of the true nearest neighbours that the queries find."""
    found = 0
    for vector in vectors:
        _, *exact = server.call(*search(condition, vector, "HYBRID_POLICY ADHOC_BF"))
        _, *approximate = server.call(*search(condition, vector))
        found += len(set(exact) & set(approximate))
    return found / (NEIGHBOURS * len(vectors))


def run(options):
    rng = random.Random(1)
    vectors = [random_vector(rng) for _ in range(QUERIES)]

    with Server(options.binary, options.port) as server:
        server.call(*CREATE_INDEX)
        server.pipeline(write_command(rng, id) for id in range(options.vectors))
        server.wait_for_graph("i")

        measurements = {}
        for name, condition in FILTERS.items():
            commands = [search(condition, vector) for vector in vectors]
            measurements[name] = functools.partial(server.cost_us, commands)
        costs = least_of_rounds(measurements, options.rounds)

        title = f"KNN {NEIGHBOURS} among {options.vectors:,} vectors"
        print_head(title, ["µs of CPU time", "Ratio to no filter", "Recall"])
        for name, condition in FILTERS.items():
            share = recall(server, condition, vectors[:RECALL_QUERIES])
            print_row(name, [costs[name], costs[name] / costs["No filter"], share])
