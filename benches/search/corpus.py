"""The documents of the text comparison, and the choice of words to search for.

All seeds are fixed, so every run has the same documents and the same queries.
"""

import collections
import itertools
import math
import random
import re

# The default stop words of a search index.
STOP_WORDS = (
    "a is the an and are as at be but by for if in into it no not of on or such that their then "
    "there these they this to was will with"
).split()

VOCABULARY_SIZE = 200_000
DISTINCT_TEXTS_MAX = 200_000
MEAN_TEXT_WORDS = 30
# The most frequent words of a language are stop words, so the generated texts leave them out.
SKIPPED_RANKS = 20
CATEGORIES = 50
PRICE_LIMIT = 100_000
FIRST_TIMESTAMP = 1_700_000_000
SAMPLE_DOCUMENTS = 50_000

Document = collections.namedtuple("Document", "body name cat ts price")


def make_vocabulary():
    """Returns distinct words that are made of syllables, so that they share prefixes."""
    rng = random.Random(1)
    parts = itertools.product("bcdfghklmnprstvwz", "aeiou", ["", "", "n", "r", "k"])
    syllables = ["".join(letters) for letters in parts]

    # Unlike a set, a dictionary keeps its order.
    words = {}
    while len(words) < VOCABULARY_SIZE:
        stem = "".join(rng.choices(syllables, k=rng.randint(2, 3)))
        words[stem + rng.choice("kmpxz")] = None
    return list(words)


def make_texts(count):
    """Returns texts whose words follow Zipf's law."""
    rng = random.Random(1)
    words = make_vocabulary()
    weights = list(itertools.accumulate(1 / (rank + SKIPPED_RANKS) for rank in range(len(words))))

    texts = []
    for _ in range(count):
        length = 1 + int(rng.expovariate(1 / MEAN_TEXT_WORDS))
        texts.append(" ".join(rng.choices(words, cum_weights=weights, k=length)))
    return texts


def make_documents(count, text_file):
    """Returns documents whose timestamps rise, as in a log, and whose categories are skewed."""
    if text_file:
        with open(text_file, encoding="utf-8") as lines:
            texts = lines.read().splitlines()
    else:
        texts = make_texts(min(count, DISTINCT_TEXTS_MAX))

    rng = random.Random(2)
    rng.shuffle(texts)
    return [
        Document(
            body=texts[number % len(texts)],
            name=f"n{rng.getrandbits(40):x}",
            cat=f"c{int(CATEGORIES ** rng.random())}",
            ts=FIRST_TIMESTAMP + number,
            price=rng.randrange(PRICE_LIMIT),
        )
        for number in range(count)
    ]


class WordStatistics:
    """The frequencies of words and of pairs of adjacent words in a sample of the documents."""

    def __init__(self, documents):
        sample = documents[:SAMPLE_DOCUMENTS]
        self.sample_size = len(sample)
        self.documents_with = collections.Counter()
        self.pairs = collections.Counter()

        for document in sample:
            words = re.findall("[a-z]+", document.body.lower())
            self.documents_with.update(filter(is_searchable, dict.fromkeys(words)))
            for first, second in zip(words, words[1:]):
                if first != second and is_searchable(first) and is_searchable(second):
                    self.pairs[first, second] += 1

    def words(self, share, count):
        """Returns `count` words, each of which occurs in about this share of the documents."""

        def misfit(word):
            ratio = self.documents_with[word] / self.sample_size / share
            # The hash spreads words that are equally frequent over the alphabet.
            word_hash = sum(ord(letter) * 31**at for at, letter in enumerate(word)) % 9973
            return abs(math.log(ratio)), word_hash

        return sorted(self.documents_with, key=misfit)[:count]

    def phrases(self):
        """Returns 20 frequent pairs of words, but not the most frequent ones."""
        return [" ".join(pair) for pair, _ in self.pairs.most_common(40)[20:]]


def is_searchable(word):
    return len(word) > 3 and word not in STOP_WORDS
