"""Replacements for the packages with which RedisVL's suite starts Docker and embeds texts."""

import importlib.machinery
import re
import sys
import types
import zlib

DEFAULT_PORT = 6379


class DockerCompose:
    """Stands in for the Compose project of the suite. The plugin has already started our server."""

    def __init__(self, *args, **kwargs):
        pass

    def start(self):
        pass

    def stop(self):
        pass

    def get_service_host_and_port(self, *args):
        return "127.0.0.1", DEFAULT_PORT


class HashingModel:
    """Stands in for a sentence transformer, by feature hashing of words and their trigrams.

    Texts are close if they share words. The few tests that depend on meaning fail on any server.
    """

    def __init__(self, name="", *args, **kwargs):
        self.dimensions = 384 if "MiniLM" in str(name) else 768

    def get_sentence_embedding_dimension(self):
        return self.dimensions

    def encode(self, texts, **kwargs):
        import numpy

        if isinstance(texts, str):
            return self.encode([texts])[0]

        # The small offset gives an empty text a vector that can be normalized.
        vectors = numpy.full((len(texts), self.dimensions), 1e-3, "float32")
        for vector, text in zip(vectors, texts):
            for word in re.findall(r"\w+", str(text).lower()):
                trigrams = [word[start:start + 3] for start in range(len(word) - 2)]
                for feature in [word, *trigrams]:
                    checksum = zlib.crc32(feature.encode())
                    vector[checksum % self.dimensions] += 1 if checksum >> 31 else -1
        return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


def add_module(name, **members):
    module = types.ModuleType(name)
    module.__path__ = []
    module.__spec__ = importlib.machinery.ModuleSpec(name, None)
    vars(module).update(members)
    sys.modules[name] = module


def install():
    """Registers the replacements under the names of the real packages."""
    add_module("sentence_transformers", SentenceTransformer=HashingModel)

    add_module("testcontainers")
    add_module("testcontainers.compose", DockerCompose=DockerCompose)
