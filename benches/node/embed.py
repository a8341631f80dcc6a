#!/usr/bin/env python3
"""Makes the input of the benchmark `vectors`: embed.py FILE < TEXT

Each line of TEXT becomes 384 little-endian 32-bit floats in FILE. The model is the ONNX copy of
sentence-transformers/all-MiniLM-L6-v2. It needs `pip install onnxruntime 'tokenizers<1'`.
"""

import sys

import numpy
import onnxruntime
from huggingface_hub import hf_hub_download
from tokenizers import Tokenizer

MODEL = "Xenova/all-MiniLM-L6-v2"
BATCH = 32

if len(sys.argv) != 2:
    sys.exit(__doc__)

tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
tokenizer.enable_truncation(256)
tokenizer.enable_padding()
options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 1
model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)


def embed(lines):
    """The mean of the vectors of each line's tokens, scaled to the length 1."""
    tokens = tokenizer.encode_batch(lines)
    ids = numpy.array([line.ids for line in tokens])
    mask = numpy.array([line.attention_mask for line in tokens])
    inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": numpy.zeros_like(ids)}
    sums = (model.run(None, inputs)[0] * mask[:, :, None]).sum(axis=1)
    return sums / numpy.linalg.norm(sums, axis=1, keepdims=True)


lines = [line.strip() for line in sys.stdin]
vectors = numpy.zeros((len(lines), 384), "<f4")
# Lines of similar length need little padding.
order = sorted(range(len(lines)), key=lambda row: len(tokenizer.encode(lines[row])))
for start in range(0, len(order), BATCH):
    rows = order[start : start + BATCH]
    vectors[rows] = embed([lines[row] for row in rows])
vectors.tofile(sys.argv[1])
