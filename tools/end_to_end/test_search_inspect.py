"""`nilas inspect` on a statistics file that `CREATE INDEX` wrote."""

import json

import pytest

from lakehouse.cli import nilas, nilas_json
from lakehouse.search import INDEX, MANUAL, SKETCH, VectorTable, random_vectors, rows_of

pytestmark = pytest.mark.usefixtures("needs_node")


def test_inspect_describes_an_index_and_reports_damage(query, tmp_path):
    vectors = random_vectors(200, 8)
    with query.start(MANUAL) as process:
        table = VectorTable(process, rows_of(vectors), rows_of(vectors[:50], first_id=200))
        table.add_sketch(b"a sketch")
        table.create_index("metric = 'euclidean', degree = 16")
        [(snapshot, file)] = table.statistics().items()
        content, blob = table.content(file), dict(table.blobs())[INDEX]
        files = sorted(task.file.file_path for task in table.load().scan().plan_files())
    path = tmp_path / "index.stats"
    path.write_bytes(content)

    blobs = {each["type"]: each for each in nilas_json("inspect", path)["blobs"]}
    assert {name: each["bytes"] for name, each in blobs.items()} == {SKETCH: 8, INDEX: len(blob)}
    index = blobs[INDEX]["index"]
    expected = {"snapshot_id": snapshot, "field_id": 3, "dimension": 8, "metric": "euclidean", "degree": 16, "files": files}
    assert index | expected | {"rows": 250, "nodes": 200} == index and 200 < index["edges"] <= 200 * 16
    text = nilas("inspect", path).stdout
    assert all(part in text for part in ["an intact vector index", str(snapshot), "euclidean, degree 16", SKETCH, *files])
    assert "only to a cache device" in nilas("inspect", path, "--segments", status=2).stderr

    path.write_bytes(content.replace(blob, blob[:-9] + bytes([blob[-9] ^ 1]) + blob[-8:]))
    assert "its checksum does not match" in nilas("inspect", path, status=1).stdout
    assert all(each["index"] is None for each in json.loads(nilas("inspect", path, "--json", status=1).stdout)["blobs"])
    path.write_bytes(content[:-20])
    assert "truncated" in nilas("inspect", path, status=2).stderr
