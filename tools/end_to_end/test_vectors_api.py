"""The S3 Vectors API as boto3 uses it: every operation, pagination, filters, errors and access rights."""

import datetime
import http.client
import json
import operator
import random
import secrets

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import numpy
import pytest
from botocore.exceptions import ClientError

from lakehouse.client import until
from lakehouse.vectors import VectorIndex, vectors_client

pytestmark = pytest.mark.usefixtures("needs_node")

ODD_KEYS = ["ключ", "鍵/🗝", "it's \"quoted\"\n", " ", "\x00", "é" * 1024]


@pytest.fixture(scope="module")
def query(query):
    """A process of this module's own, because it goes on maintaining the tables that it has written."""
    with query.start() as process:
        yield process


@pytest.fixture(scope="module")
def client(query):
    return vectors_client(query)


def refused(code, call, *arguments, **options):
    """The message of the exception that `call` must raise."""
    with pytest.raises(ClientError) as failure:
        call(*arguments, **options)
    assert type(failure.value).__name__ == f"{code}Exception", failure.value
    return failure.value.response["Error"]["Message"]


def pages(client, operation, result, field, **options):
    paginated = client.get_paginator(operation).paginate(**options, PaginationConfig={"PageSize": 2})
    return [[item[field] for item in page[result]] for page in paginated]


def test_buckets_and_indexes_are_created_listed_and_deleted(query, client):
    prefix, before = f"p{secrets.token_hex(4)}", datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=1)
    buckets = [f"{prefix}--a", f"{prefix}.d.b", f"{prefix}0"]
    arns = [client.create_vector_bucket(vectorBucketName=name)["vectorBucketArn"] for name in buckets]
    refused("Conflict", client.create_vector_bucket, vectorBucketName=buckets[0])
    assert pages(client, "list_vector_buckets", "vectorBuckets", "vectorBucketName", prefix=prefix) == [buckets[:2], buckets[2:]]
    bucket = client.get_vector_bucket(vectorBucketArn=arns[0])["vectorBucket"]
    assert bucket["vectorBucketName"] == buckets[0] and bucket["creationTime"] >= before

    definition = {"dataType": "float32", "dimension": 4096, "distanceMetric": "cosine"}
    definition["metadataConfiguration"] = {"nonFilterableMetadataKeys": ["text"]}
    names, within = ["a-b", "a.b", "b" + "." * 61 + "b"], {"vectorBucketName": buckets[0]}
    indexes = [client.create_index(vectorBucketArn=arns[0], indexName=name, **definition)["indexArn"] for name in names]
    refused("Conflict", client.create_index, **within, indexName="a-b", **definition)
    query.sql(f"CREATE TABLE {prefix}____a.aaa (id INT)")
    assert pages(client, "list_indexes", "indexes", "indexArn", **within) == [indexes[:2], indexes[2:]]
    assert pages(client, "list_indexes", "indexes", "indexName", **within, prefix="a") == [names[:2]]
    index = client.get_index(indexArn=indexes[1])["index"]
    assert index.items() >= {**definition, **within, "indexName": "a.b"}.items() and index["creationTime"] >= before

    assert "not a vector index" in refused("NotFound", client.delete_index, **within, indexName="aaa")
    query.sql(f"DROP TABLE {prefix}____a.aaa")
    refused("Conflict", client.delete_vector_bucket, **within)
    for arn in indexes:
        client.delete_index(indexArn=arn)
    for call in (client.get_index, client.delete_index, client.list_vectors):
        refused("NotFound", call, indexArn=indexes[0])
    for arn in arns:
        client.delete_vector_bucket(vectorBucketArn=arn)
    for call in (client.get_vector_bucket, client.delete_vector_bucket, client.list_indexes):
        refused("NotFound", call, **within)
    refused("NotFound", client.create_index, **within, indexName="a-b", **definition)


def test_an_index_that_is_created_again_is_empty(client):
    index = VectorIndex.create(client, 1)
    index.put({"old": ([1], {})})
    assert len(index.query([1], 1)) == 1
    client.delete_index(**index.address)
    client.create_index(**index.address, dataType="float32", dimension=2, distanceMetric="cosine")
    assert (index.all(), index.get(["old"]), index.query([1, 0], 1)) == ({}, {}, [])
    client.put_vectors(**index.address, vectors=[{"key": "new", "data": {"float32": [0, 3]}}])
    assert index.query([2, 0], 10_000, returnDistance=True, returnMetadata=True) == [{"key": "new", "distance": 1, "metadata": {}}]
    assert client.get_vectors(**index.address, keys=["new"])["vectors"] == [{"key": "new"}]


@pytest.mark.long
def test_random_writes_and_reads_behave_like_a_map(query):
    check_random_steps(query, 20)


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_many_random_writes_and_reads_behave_like_a_map(optimized_query):
    check_random_steps(optimized_query, 2000, {"history.expire.max-snapshot-age-ms": "15000"})


def check_random_steps(query, steps, properties=None):
    index, chance, summaries = VectorIndex.create(vectors_client(query), 3), random.Random(steps), []
    # Catalogs return all snapshots with every commit, so a long run needs to expire them early.
    if properties:
        query.catalog.load_table(index.table).transaction().set_properties(properties).commit_transaction()
    keys = ODD_KEYS + [f"k{number}" for number in range(300)]

    def contents(chosen):
        return {key: ([chance.randrange(-999, 999) / 8 for _ in range(3)], {"key": key, "n": chance.random()}) for key in chosen}

    # The first file is too large to be merged with the later ones, so compaction must keep its deletes.
    model = {key: (vector, {"text": chance.randbytes(500).hex()}) for key, (vector, _) in contents(keys).items()}
    index.put(model)
    for step in range(steps):
        chosen = chance.sample(ODD_KEYS, 1) + chance.sample(keys[len(ODD_KEYS) :], chance.randint(1, 4))
        if chance.random() < 0.7:
            index.put(written := contents(chosen))
            model |= written
        else:
            index.delete(chosen)
            model = {key: content for key, content in model.items() if key not in chosen}
        asked = {*chosen, *chance.sample(keys, 5)}
        assert index.get(asked) == {key: model[key] for key in asked if key in model}
        if step % 10 == 9:
            assert index.all(PaginationConfig={"PageSize": 100}) == model
            assert sorted(hit["key"] for hit in index.query([0, 0, 0], 10_000)) == sorted(model)
        if step % 100 == 99 or step == steps - 1:
            summaries += [snapshot.summary for snapshot in query.catalog.load_table(index.table).snapshots()]
    assert any(it.operation.value == "replace" and it["added-delete-files"] for it in summaries), "no compaction merged deletes"
    rows = query.duckdb().sql(f"SELECT key, vector, metadata FROM lake.{index.table}").fetchall()
    assert len(rows) == len(model) and {key: (vector, json.loads(metadata)) for key, vector, metadata in rows} == model


def test_a_listing_keeps_its_snapshot_and_its_segments_divide_the_keys(query, client):
    index, model = VectorIndex.create(client, 1), {f"k{number}": ([number], {}) for number in range(60)}
    index.put(model)
    segments = [index.all(segmentCount=3, segmentIndex=number, PaginationConfig={"PageSize": 9}) for number in range(3)]
    assert all(segments) and sorted(key for segment in segments for key in segment) == sorted(model)
    first = client.list_vectors(**index.address, maxResults=30)
    index.delete(list(model)[::2])
    query.sql(f"OPTIMIZE TABLE {index.table}")
    second = client.list_vectors(**index.address, maxResults=30, nextToken=first["nextToken"])
    assert "nextToken" not in second and sorted(it["key"] for it in first["vectors"] + second["vectors"]) == sorted(model)
    assert "expired" in refused("Validation", client.list_vectors, **index.address, nextToken="1.5.0.0")


COMPARISONS = {"$gt": operator.gt, "$gte": operator.ge, "$lt": operator.lt, "$lte": operator.le}
FILTERS = [
    {"kind": "ab"},
    {"kind": {"$ne": "ab"}, "even": True},
    {"tags": {"$eq": "x"}},
    {"tags": {"$nin": ["x", "y"]}},
    {"n": {"$in": [3, 4.0, "5"]}},
    {"n": {"$gt": 10, "$lte": 13}},
    {"$or": [{"n": {"$lt": 2.5}}, {"$and": [{"n": {"$gte": 1050}}, {"kind": {"$exists": False}}]}]},
    {"kind": {"$startsWith": "a", "$exists": True}},
    {"kind": "none"},
]


def passes(name, operand, metadata):
    """Whether metadata passes one member of a filter."""
    if name in ("$and", "$or"):
        results = [all(passes(*member, metadata) for member in part.items()) for part in operand]
        return all(results) if name == "$and" else any(results)
    values = metadata.get(name, [])
    values = values if isinstance(values, list) else [values]
    tests = {
        "$eq": lambda wanted: wanted in values,
        "$ne": lambda wanted: wanted not in values,
        "$in": lambda wanted: any(each in values for each in wanted),
        "$nin": lambda wanted: not any(each in values for each in wanted),
        "$exists": lambda wanted: (name in metadata) == wanted,
        "$startsWith": lambda wanted: any(each.startswith(wanted) for each in values),
    } | {key: lambda bound, compare=compare: any(compare(each, bound) for each in values) for key, compare in COMPARISONS.items()}
    return all(tests[key](wanted) for key, wanted in (operand if isinstance(operand, dict) else {"$eq": operand}).items())


@pytest.mark.parametrize("metric", ["cosine", "euclidean"])
def test_filters_apply_before_the_nearest_vectors_are_chosen(client, metric):
    index, chance = VectorIndex.create(client, 4, metric), random.Random(1)
    data = numpy.random.default_rng(1).normal(size=(1101, 4)).astype("float32").astype("float64")
    metadata = [{"n": n, "even": n % 2 == 0, "tags": chance.sample("xyz", chance.randint(0, 2))} for n in range(1100)]
    for each in metadata[::3]:
        each["kind"] = chance.choice(["ab", "ac", "b"])
    for start in range(0, 1100, 500):
        index.put({str(n): (data[n].tolist(), metadata[n]) for n in range(start, min(start + 500, 1100))})
    index.delete(["12"])
    target, norms = data[-1], numpy.linalg.norm(data, axis=1)
    distances = 1 - data @ target / norms / norms[-1] if metric == "cosine" else numpy.linalg.norm(data - target, axis=1)
    ranked = [n for n in numpy.argsort(distances) if n not in (12, 1100)]
    for each in FILTERS:
        expected = [n for n in ranked if passes("$and", [each], metadata[n])][:7]
        hits = index.query(target.tolist(), 7, filter=each, returnDistance=True, returnMetadata=True)
        assert [(hit["key"], hit["metadata"]) for hit in hits] == [(str(n), metadata[n]) for n in expected], each
        assert [hit["distance"] for hit in hits] == pytest.approx(distances[expected], abs=1e-5)
    response = client.query_vectors(**index.address, queryVector={"float32": target.tolist()}, topK=10_000)
    assert (len(response["vectors"]), response["distanceMetric"], response.get("nextToken")) == (1099, metric, None)


def test_queries_use_the_graph_that_is_built_after_puts(query):
    with query.start({"search.index_rows_min": 100, "search.index_delay": "10ms"}) as process:
        index = VectorIndex.create(vectors_client(process), 4)
        data = numpy.random.default_rng(2).normal(size=(500, 4)).tolist()
        index.put({str(n): (vector, {"n": n}) for n, vector in enumerate(data)})

        def uses_the_graph():
            assert index.query(data[7], 1, returnMetadata=True) == [{"key": "7", "metadata": {"n": 7}}]
            return process.metrics().get('nilas_search_queries_total{method="index"}')

        until("a query uses the graph", uses_the_graph, 120)
        index.put({"7": (data[8], {})})
        assert {hit["key"] for hit in index.query(data[8], 2)} == {"7", "8"}


def test_bad_input_is_named_and_nothing_of_it_is_written(client):
    index = VectorIndex.create(client, 2, "cosine", metadataConfiguration={"nonFilterableMetadataKeys": ["text"]})
    largest = {"good": ([1, 2], {"t": "é" * 20476})}
    for content, reason in [
        (([1, 2, 3], {}), "dimension"),
        (([1, float("nan")], {}), "NaN"),
        (([1, float("-inf")], {}), "infinit"),
        (([1, 1e39], {}), "infinit"),
        (([0, 0], {}), "zero"),
        (([1, 2], {"t": "é" * 20477}), "40960 bytes"),
        (([1, 2], [1]), "JSON object"),
    ]:
        message = refused("Validation", index.put, largest | {"bad": content})
        assert '"bad"' in message and reason in message
    assert "twice" in refused("Validation", client.put_vectors, **index.address, vectors=[{"key": "a", "data": {"float32": [1, 2]}}] * 2)
    assert "500" in refused("Validation", index.put, {str(number): ([1, 2], {}) for number in range(501)})
    assert "1024" in refused("Validation", index.put, {"k" * 1025: ([1, 2], {})})
    assert index.all() == {}
    index.put(largest)
    assert index.all() == largest

    new = {**index.address, "indexName": "new", "dataType": "float32", "dimension": 2, "distanceMetric": "cosine"}
    bucket, search = {"vectorBucketName": index.bucket}, {**index.address, "topK": 1, "queryVector": {"float32": [1, 2]}}
    for call, options, named in [
        (client.query_vectors, search | {"queryVector": {"float32": [1]}}, "dimension"),
        (client.query_vectors, search | {"queryVector": {"float32": [0, 0]}}, "zero"),
        (client.query_vectors, search | {"topK": 10_001}, "topK"),
        (client.query_vectors, search | {"filter": {"a": {"$regex": "x"}}}, "$regex"),
        (client.query_vectors, search | {"filter": {"$or": [{"a": 1}, {"text": "x"}]}}, '"text"'),
        (client.query_vectors, index.address | {"topK": 1, "queryTexts": [{"text": "a", "metadataKey": "t"}]}, "queryTexts"),
        (client.list_vectors, index.address | {"segmentCount": 2, "segmentIndex": 2}, "segmentIndex"),
        (client.list_vectors, index.address | {"nextToken": "x"}, "nextToken"),
        (client.get_index, bucket, "indexName"),
        (client.create_index, new | {"indexName": "Not_Valid"}, "Not_Valid"),
        (client.create_index, new | {"dimension": 4097}, "dimension"),
        (client.create_index, new | {"tags": {"a": "b"}}, "tags"),
        (client.create_index, new | {"encryptionConfiguration": {"sseType": "aws:kms"}}, "encryptionConfiguration"),
        (client.create_index, new | {"metadataConfiguration": {"textSearchConfigurations": [{"metadataKey": "t"}]}}, "textSearch"),
        (client.put_vector_bucket_policy, bucket | {"policy": "{}"}, "PutVectorBucketPolicy"),
        (client.list_tags_for_resource, {"resourceArn": client.get_index(**index.address)["index"]["indexArn"]}, "tags"),
    ]:
        assert named in refused("Validation", call, **options)
    assert [each["indexName"] for each in client.list_indexes(**bucket)["indexes"]] == [index.name]


def signed(query, path, body, service="s3vectors", access_key=None):
    request = botocore.awsrequest.AWSRequest("POST", query.url + path, data=body)
    credentials = botocore.credentials.Credentials(access_key or query.access_key, query.secret_key)
    botocore.auth.SigV4Auth(credentials, service, "eu-west-1").add_auth(request)
    return dict(request.headers)


def test_a_signature_covers_the_body_and_is_screened_before_the_body_is_read(query, client):
    path, body = "/ListVectorBuckets", b'{"prefix": "none"}'
    assert query.request("POST", path, body, signed(query, path, body), None).json()["vectorBuckets"] == []
    for headers in [{}, signed(query, path, b"{}"), signed(query, path, body, "s3")]:
        response = query.request("POST", path, body, headers, None)
        assert (response.status, response.headers["x-amzn-errortype"]) == (403, "AccessDeniedException")
    large = b" " * (20 * 2**20 + 1)
    assert "20MiB" in query.request("POST", path, large, signed(query, path, large), None).json()["message"]
    connection = http.client.HTTPConnection("127.0.0.1", query.port, timeout=120)
    connection.request("POST", path, None, signed(query, path, large, access_key="unknown") | {"Content-Length": len(large)})
    assert connection.getresponse().status == 403
    connection.close()


def test_a_key_reaches_only_the_indexes_that_it_covers_although_they_are_cached(query, client):
    mine, theirs = VectorIndex.create(client, 1), VectorIndex.create(client, 1)
    folder = query.catalog.load_table(mine.table).location().removeprefix("s3://").split("/", 1)[1]
    scopes = {"reader": {"mode": "read_only", "prefixes": [f"{folder}/"]}, "writer": {"mode": "read_write", "prefixes": [f"{folder}/"]}}
    keys = {name: (name, f"{name}-secret-key") for name in scopes}
    clients = [{"access_key": name, "secret_key": keys[name][1], **scope} for name, scope in scopes.items()]
    reads = [VectorIndex.all, lambda index: index.get(["a"]), lambda index: index.query([1], 1, filter={"n": 1}, returnMetadata=True)]
    writes = [lambda index: index.put({"b": ([2], {})}), lambda index: index.delete(["b"])]
    with query.start({"query.table_ttl": "1h"}, clients=clients) as process:
        admin, reader, writer = (vectors_client(process, key) for key in (None, keys["reader"], keys["writer"]))
        for index in (mine.through(admin), theirs.through(admin)):
            index.put({"a": ([1], {"n": 1})})
            assert all(read(index) for read in reads)
        assert all(read(mine.through(reader)) for read in reads)
        for call in reads + writes + [lambda index: index.client.get_index(**index.address)]:
            refused("AccessDenied", call, theirs.through(writer))
            refused("AccessDenied", call, mine.through(vectors_client(process, (query.access_key, "wrong"))))
        for write in writes:
            refused("AccessDenied", write, mine.through(reader))
            write(mine.through(writer))
        refused("AccessDenied", writer.delete_index, **mine.address)
        refused("AccessDenied", writer.create_vector_bucket, vectorBucketName="other")
        assert [each["vectorBucketName"] for each in reader.list_vector_buckets(prefix=mine.bucket)["vectorBuckets"]] == [mine.bucket]
        assert reader.list_vector_buckets(prefix=theirs.bucket)["vectorBuckets"] == []
        refused("NotFound", reader.list_indexes, vectorBucketName=theirs.bucket)
        assert mine.through(admin).all() == theirs.through(admin).all() == {"a": ([1], {"n": 1})}
