"""Princeton's WordNet 3.0, from Debian's `wordnet-base`: synsets, their relations, and embeddings of their definitions.

The model is downloaded by name. Embeddings are computed once and cached under target/.
"""

import collections
import fcntl
import functools
import hashlib
import os
import pathlib
import random
import re
from collections.abc import Iterator, Sequence
from typing import Any

import numpy
import numpy.typing
import pyarrow

from . import programs
from .recorder import REPOSITORY

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSION = 384
CACHE = REPOSITORY / "target" / "wordnet"
SAMPLE_ROWS = 5000
BATCH_TOKENS = 1024
# In the order of the first digit of an ID. The other eight digits are the synset's offset in its file.
FILES = {"n": "noun", "v": "verb", "a": "adj", "r": "adv"}
# The pointer symbols of the manual page wninput(5WN).
RELATIONS = {
    "!": "antonym",
    "@": "hypernym",
    "@i": "instance_hypernym",
    "~": "hyponym",
    "~i": "instance_hyponym",
    "#m": "member_holonym",
    "#s": "substance_holonym",
    "#p": "part_holonym",
    "%m": "member_meronym",
    "%s": "substance_meronym",
    "%p": "part_meronym",
    "=": "attribute",
    "+": "derivation",
    ";c": "topic_domain",
    "-c": "topic_member",
    ";r": "region_domain",
    "-r": "region_member",
    ";u": "usage_domain",
    "-u": "usage_member",
    "*": "entailment",
    ">": "cause",
    "^": "also_see",
    "$": "verb_group",
    "&": "similar_to",
    "<": "participle",
    "\\": "pertainym",
}

Matrix = numpy.typing.NDArray[numpy.float32]


def _lines() -> Iterator[tuple[str, str, str]]:
    """Each synset's part of speech, fields and gloss. The manual page wndb(5WN) has the format."""
    folder = programs.debian_file(pathlib.Path("/usr/share/wordnet/data.noun"), "wordnet-base").parent
    for pos, name in FILES.items():
        for line in (folder / f"data.{name}").read_text().splitlines():
            if not line.startswith(" "):
                fields, _, gloss = line.partition("|")
                yield pos, fields, gloss.strip()


def _id(pos: str, offset: str) -> int:
    # `s` marks a kind of adjective.
    return ("nvar".index(pos.replace("s", "a")) + 1) * 10**8 + int(offset)


@functools.cache
def synsets() -> Any:
    """A table of `id`, `pos` (n, v, a or r), `topic` (the lexicographer file, 0 to 44), the first `word`, and `definition`."""
    rows = []
    for pos, text, gloss in _lines():
        offset, topic, _, _, word, _ = text.split(maxsplit=5)
        word = (re.sub(r"\(\w+\)$", "", word) if word.endswith(")") else word).replace("_", " ")
        definition = gloss.partition('"')[0].rstrip(" ;:") or gloss
        rows.append((_id(pos, offset), pos, int(topic), word, definition))
    schema = pyarrow.schema({"id": "int64", "pos": "string", "topic": "int32", "word": "string", "definition": "string"})
    return pyarrow.table(list(zip(*rows, strict=True)), schema=schema)


@functools.cache
def relations() -> Any:
    """A table of `source`, `target` and `relation`. Relations between single words of two synsets give parallel edges."""
    rows = []
    for pos, text, _ in _lines():
        fields = text.split()
        count_at, source = 4 + 2 * int(fields[3], 16), _id(pos, fields[0])
        for at in range(count_at + 1, count_at + 1 + 4 * int(fields[count_at]), 4):
            rows.append((source, _id(fields[at + 2], fields[at + 1]), RELATIONS[fields[at]]))
    schema = pyarrow.schema({"source": "int64", "target": "int64", "relation": "string"})
    return pyarrow.table(list(zip(*rows, strict=True)), schema=schema)


@functools.cache
def embedded(count: int | None = SAMPLE_ROWS) -> Any:
    """A fixed sample of `synsets`, or all for None, in the order of `id`, with the `embedding` of each definition."""
    table = synsets()
    if count is not None:
        table = table.take(sorted(random.Random(0).sample(range(len(table)), count)))
    return table.append_column("embedding", column(_cached(table["definition"].to_pylist())))


def queries(count: int) -> Matrix:
    """The embeddings of a fixed sample of WordNet's example sentences, which are not among the definitions."""
    sentences = sorted({each for _, _, gloss in _lines() for each in re.findall(r'"([^"]+)"', gloss)})
    return _cached(random.Random(0).sample(sentences, count))


def column(vectors: Matrix) -> Any:
    """The rows of a matrix as an Arrow array of `list<float>`."""
    offsets = numpy.arange(0, vectors.size + 1, vectors.shape[1], dtype=numpy.int32)
    return pyarrow.ListArray.from_arrays(offsets, vectors.ravel())


def matrix(table: Any) -> Matrix:
    """The column `embedding`, with a row for each of the table's."""
    return numpy.asarray(table["embedding"].combine_chunks().flatten(), numpy.float32).reshape(len(table), -1)


def embed(texts: Sequence[str]) -> Matrix:
    """A unit vector for each text: the mean of its tokens' embeddings."""
    tokenizer, session = _model()
    tokens = [tokenizer.encode(text).ids for text in texts]
    # Texts of one length share a batch, so that nothing is padded.
    by_length = collections.defaultdict(list)
    for at, ids in enumerate(tokens):
        by_length[len(ids)].append(at)
    vectors = numpy.empty((len(texts), DIMENSION), numpy.float32)
    for length, group in by_length.items():
        step = BATCH_TOKENS // length
        for batch in (group[start : start + step] for start in range(0, len(group), step)):
            ids = numpy.array([tokens[at] for at in batch], numpy.int64)
            inputs = {"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)}
            vectors[batch] = session.run(["last_hidden_state"], inputs)[0].mean(axis=1)
    vectors /= numpy.linalg.norm(vectors, axis=1, keepdims=True)
    return vectors


@functools.cache
def _model() -> tuple[Any, Any]:
    os.environ.update(ORT_DISABLE_TELEMETRY="1", HF_HUB_DISABLE_TELEMETRY="1")
    # Imported here, because most users of this module only read the cache.
    import huggingface_hub
    import onnxruntime
    import tokenizers

    if not (CACHE / "model").exists():
        programs.announce("huggingface_hub", CACHE / "model", MODEL)
    download = functools.partial(huggingface_hub.hf_hub_download, MODEL, cache_dir=CACHE / "model")
    tokenizer = tokenizers.Tokenizer.from_file(download("tokenizer.json"))
    tokenizer.padding = None
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = len(os.sched_getaffinity(0))
    options.add_session_config_entry("session.intra_op.allow_spinning", "0")
    return tokenizer.compile(), onnxruntime.InferenceSession(download("onnx/model.onnx"), options)


def _cached(texts: Sequence[str]) -> Matrix:
    digest = hashlib.sha256("\n".join([MODEL, *texts]).encode()).hexdigest()
    path = CACHE / f"{len(texts)}-{digest[:16]}.npy"
    CACHE.mkdir(parents=True, exist_ok=True)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            partial = path.with_suffix(".partial.npy")
            numpy.save(partial, embed(texts))
            partial.rename(path)
    return numpy.asarray(numpy.load(path), numpy.float32)
