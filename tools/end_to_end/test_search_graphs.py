"""Graph traversals over HTTP and in SQL, with NetworkX as the oracle; their limits, and who may run them."""

import concurrent.futures
import itertools
import random

import networkx
import pyarrow
import pytest

from lakehouse import wordnet
from lakehouse.client import until
from lakehouse.query import OWN_KEY
from lakehouse.query_tables import NO_CACHE, TableCatalog
from lakehouse.selection import sizes
from test_query_flight import connect, run
from test_query_table_access import refusal

pytestmark = pytest.mark.usefixtures("needs_node")

DIRECTIONS = ["out", "in", "both"]
POSITIONAL = {"neighbors": ["nodes"], "hops": ["nodes", "hops"], "paths": ["from", "to"]}
FIRST_VERB = 2 * 10**8
COLUMNS = {"source": "source", "target": "target"}


def post(process, kind, arguments, headers=None, credential=OWN_KEY):
    return process.request("POST", f"/v1/graph/{kind}", COLUMNS | arguments, headers, credential).checked().json()


def over_http(process, kind, arguments, **options):
    return post(process, kind, arguments, **options)["rows"]


def in_sql(process, kind, arguments, **options):
    """Every argument is a parameter."""
    named = COLUMNS | arguments
    values = [named.pop(name) for name in ["table", "source", "target", *POSITIONAL[kind]]]
    names = [""] * len(values) + [f"{name} => " for name in named]
    call = ", ".join(f"{name}${number}" for number, name in enumerate(names, 1))
    return process.sql(f"SELECT * FROM graph_{kind}({call})", [*values, *named.values()], **options)


def create(query, rows):
    name = f"{query.namespace()}.edges"
    table = query.catalog.create_table(name, rows.schema)
    table.append(rows)
    return name, table


class Oracle:
    """The edges that pass a filter, followed in one direction. `nodes` also has the endpoints of the other edges."""

    def __init__(self, rows, direction, passes=lambda _: True):
        rows = [row for row in rows if row["source"] is not None and row["target"] is not None]
        self.nodes = {row[end] for row in rows for end in COLUMNS}
        self.rows = [row for row in rows if passes(row)]
        self.ends = {"out": ["source"], "in": ["target"], "both": ["source", "target"]}[direction]
        self.graph = networkx.Graph() if direction == "both" else networkx.DiGraph()
        self.graph.add_nodes_from(self.nodes)
        # Of parallel edges, the cheapest is added last and stays.
        by_weight = sorted(self.rows, key=lambda row: -row.get("weight", 1))
        start, end = ("target", "source") if direction == "in" else ("source", "target")
        self.graph.add_weighted_edges_from((row[start], row[end], row.get("weight", 1)) for row in by_weight)

    def check_neighbors(self, found, nodes, columns):
        first, last = self.ends[0], self.ends[-1]
        edges = [row for row in self.rows if row[first] in nodes or row[last] in nodes]
        assert sorted(found, key=repr) == sorted(([row[name] for name in columns] for row in edges), key=repr)

    def hops(self, nodes, hops):
        layers = networkx.bfs_layers(self.graph, list(self.nodes & set(nodes)))
        return [[node, distance] for distance, layer in enumerate(itertools.islice(layers, 1, hops + 1), 1) for node in sorted(layer)]

    def check_paths(self, found, start, end, count, weight=None):
        """Paths of equal cost may differ, so the costs are compared and each path is verified."""

        def cost(path):
            assert networkx.is_simple_path(self.graph, path) and (path[0], path[-1]) == (start, end)
            return networkx.path_weight(self.graph, path, weight) if weight else len(path) - 1

        is_connected = {start, end} <= self.nodes and networkx.has_path(self.graph, start, end)
        expected = itertools.islice(networkx.shortest_simple_paths(self.graph, start, end, weight), count) if is_connected else []
        assert [row[2] for row in found] == [cost(path) for path in expected]
        assert found == [[path, len(path) - 1, cost(path)] for path, _, _ in found]
        assert len({tuple(path) for path, _, _ in found}) == len(found)


@pytest.mark.timeout(1800)
@sizes("rounds", 12, 300)
@pytest.mark.parametrize("node", [lambda number: number - 9, lambda number: "é'"[: number % 3] + "x" * (number // 3)], ids=["integers", "strings"])
def test_random_graphs_agree_with_networkx_in_each_snapshot(query, node, rounds):
    chance, numbers = random.Random(rounds), itertools.count()

    def edges(count):
        def end():
            return None if chance.random() < 0.05 else node(chance.randrange(20))

        kinds, weights = ["a", "b", None], [0.0, 0.25, 1.0, 1.0, 2.5]
        return [
            {"id": next(numbers), "source": end(), "target": end(), "kind": chance.choice(kinds), "weight": chance.choice(weights)}
            for _ in range(count)
        ]

    filters = {
        None: lambda _: True,
        "kind <> 'a'": lambda row: row["kind"] == "b",
        "id BETWEEN 20 AND 90 OR kind IS NULL": lambda row: 20 <= row["id"] <= 90 or row["kind"] is None,
    }

    def check(table, rows):
        for number in range(rounds):
            # Four is coprime with the number of filters, so that twelve rounds meet every combination.
            direction, condition = DIRECTIONS[number // 4 % 3], list(filters)[number % 3]
            call, weight = [over_http, in_sql][number % 2], [None, "weight"][number // 2 % 2]
            oracle = Oracle(rows, direction, filters[condition])
            common = {"table": table, "direction": direction, "filter": condition, "weight": weight}
            nodes, hops, count = [node(chance.randrange(21)) for _ in range(2)], chance.randint(1, 4), chance.randint(1, 10)
            columns = chance.choice([None, ["kind", "id", "target"]])
            found = call(query, "neighbors", common | {"nodes": nodes, "columns": columns})
            oracle.check_neighbors(found, nodes, columns or ["source", "target", *filter(None, [weight])])
            assert call(query, "hops", common | {"nodes": nodes, "hops": hops}) == oracle.hops(nodes, hops)
            oracle.check_paths(call(query, "paths", common | {"from": nodes[0], "to": nodes[1], "k": count}), *nodes, count, weight)

    first, second = edges(60), edges(50)
    name, table = create(query, pyarrow.Table.from_pylist(first))
    table.manage_snapshots().create_tag(table.current_snapshot().snapshot_id, "v1").commit()
    table.append(pyarrow.Table.from_pylist(second))
    assert over_http(query, "hops", {"table": name, "nodes": node(0), "hops": 16}) == Oracle(first + second, "out").hops([node(0)], 16)
    query.sql(f"DELETE FROM {name} WHERE id % 4 = 0")
    check(name, [row for row in first + second if row["id"] % 4])
    check(f"{name}@v1", first)


@pytest.mark.long
@pytest.mark.timeout(1800)
@sizes("rounds", 3, 100)
def test_wordnet_agrees_with_networkx(query, rounds):
    relations = wordnet.relations()
    name, _ = create(query, relations)
    rows, chance = relations.to_pylist(), random.Random(1)
    nouns = [row["source"] for row in rows if row["relation"] == "hypernym" and row["source"] < FIRST_VERB]
    everything, taxonomy = Oracle(rows, "out"), Oracle(rows, "both", lambda row: row["relation"] == "hypernym")
    for oracle, common in [(everything, {}), (taxonomy, {"direction": "both", "filter": "relation = 'hypernym'"})]:
        common = common | {"table": name}
        for _ in range(rounds):
            nodes = chance.sample(nouns, 2)
            found = over_http(query, "neighbors", common | {"nodes": nodes, "columns": relations.column_names})
            oracle.check_neighbors(found, nodes, relations.column_names)
            assert over_http(query, "hops", common | {"nodes": nodes, "hops": 3}) == oracle.hops(nodes, 3) != []
            oracle.check_paths(over_http(query, "paths", common | {"from": nodes[0], "to": nodes[1], "k": 3}), *nodes, 3)


@pytest.fixture(scope="module")
def ring(query):
    """1 → 2 → 3 → 4 → 1, with endpoints of two widths. The last edge has bad weights."""
    columns = {
        "source": pyarrow.array([1, 2, 3, 4], pyarrow.int32()),
        "target": [2, 3, 4, 1],
        "label": list("abcd"),
        "negative": [1, 2, 3, -1],
        "missing": [1.0, 2.0, 3.0, None],
        "nan": [1.0, 2.0, 3.0, float("nan")],
    }
    return create(query, pyarrow.table(columns))[0]


def test_a_limit_cuts_the_result_and_says_so(query, ring):
    for kind, own, count in [("neighbors", {"nodes": [1, 2]}, 3), ("hops", {"nodes": "1", "hops": 2}, 3), ("paths", {"from": 1, "to": 3, "k": 9}, 2)]:
        arguments = {"table": ring, "direction": "both"} | own
        rows = over_http(query, kind, arguments)
        assert len(rows) == count
        for limit in (count - 1, count):
            result = post(query, kind, arguments | {"limit": limit})
            assert (result["rows"], result["truncated"]) == (rows[:limit], limit < count)
    response = query.request("POST", "/v1/graph/hops", COLUMNS | {"table": ring, "nodes": 1, "hops": 3, "limit": 1}, {"Accept": "text/csv"})
    assert (response.body.split(), response.headers["x-nilas-truncated"]) == ([b"node,distance", b"2,1"], "true")


def test_unknown_nodes_and_empty_tables_give_no_rows(query, ring):
    empty = f"{query.namespace()}.empty"
    query.sql(f"CREATE TABLE {empty} (source BIGINT, target BIGINT)")
    for call, (table, node) in itertools.product([over_http, in_sql], [(ring, 9), (ring, None), (empty, 1)]):
        for kind, own in [("neighbors", {"nodes": node}), ("hops", {"nodes": node, "hops": 2}), ("paths", {"from": node, "to": node})]:
            assert call(query, kind, {"table": table} | own) == []


def test_bad_arguments_are_named(query, ring):
    valid = {"table": ring, "from": 1, "to": 3}
    cases = [
        ("paths", valid | {"source": "nothing"}, "nothing"),
        ("paths", valid | {"target": "label"}, "both integers or both strings"),
        ("paths", valid | {"weight": "label"}, "label"),
        *[("paths", valid | {"weight": column}, "from 4 to 1") for column in ("negative", "missing", "nan")],
        ("paths", valid | {"direction": "up"}, "`direction`"),
        ("paths", valid | {"k": 11}, "`k`"),
        ("paths", valid | {"limit": 0}, "`limit`"),
        ("paths", valid | {"hops": 1}, "`hops`"),
        ("paths", valid | {"from": "one"}, "`from`"),
        ("paths", valid | {"to": [2, 3]}, "`to`"),
        ("paths", valid | {"filter": "nothing = 1"}, "nothing"),
        ("paths", valid | {"filter": f"source IN (SELECT source FROM {ring})"}, "subquery"),
        ("hops", {"table": ring, "nodes": 1, "hops": 17}, "`hops`"),
        ("hops", {"table": ring, "nodes": 1.5, "hops": 1}, "`nodes`"),
        ("neighbors", {"table": ring, "nodes": 1, "columns": ["label", "label"]}, "twice"),
    ]
    for call, (kind, arguments, expected) in itertools.product([over_http, in_sql], cases):
        error = refusal(call, query, kind, arguments)
        assert error.status == 400 and expected in error.message, (arguments, error)
    assert "`nodes`" in refusal(over_http, query, "neighbors", {"table": ring}).message
    assert refusal(over_http, query, "paths", valid | {"table": f"{ring}@absent"}).status == 404
    assert query.request("POST", "/v1/graph/paths", "[").status == 400
    assert over_http(query, "paths", valid | {"weight": "negative", "filter": "negative >= 0"}) == [[[1, 2, 3], 2, 3]]


def test_a_traversal_is_joined_and_prepared_like_a_table(query, ring):
    text = f"""SELECT e.label, h.distance FROM graph_hops('{ring}', 'SOURCE', 'target', ?, ?, filter => 'label < ''d''') h
        JOIN {ring} e ON e.source = h.node ORDER BY h.distance"""
    with connect(query) as connection:
        assert run(connection, text, (2, 16)) == [("c", 1), ("d", 2)]
    assert query.sql(f"SELECT count(*) FROM graph_neighbors('{ring}', 'source', 'target', [1, 3], columns => ['label'])") == [[2]]


def test_a_snapshot_is_scanned_once_and_a_commit_of_another_writer_is_seen(query):
    name, table = create(query, pyarrow.table({"source": [1, 2], "target": [2, 3], "kind": ["a", "b"]}))

    def reached(headers=None, **further):
        result = post(query, "hops", {"table": name, "nodes": 1, "hops": 9} | further, headers)
        assert result["snapshots"][0]["snapshot_id"] == str(table.current_snapshot().snapshot_id)
        return [node for node, _ in result["rows"]], result["statistics"]["files_read"]

    assert [reached(), reached(), reached(direction="both")] == [([2, 3], 1), ([2, 3], 0), ([2, 3], 0)]
    assert [reached(filter="kind = 'a'"), reached(filter="kind = 'a'")] == [([2], 1), ([2], 0)]
    table.delete("target = 2")
    assert reached(NO_CACHE)[0] == []


def test_each_limit_is_named_and_leaves_no_memory_behind(query):
    def star(edges, nodes):
        return create(query, pyarrow.table({"source": [0] * edges, "target": [1 + it % nodes for it in range(edges)]}))[0]

    wide = star(100_000, 100_000)
    cases = [
        ("hops", {"table": wide, "nodes": 0, "hops": 1}, ["search.visited_nodes_max"]),
        ("paths", {"table": wide, "from": 0, "to": 1, "k": 10}, ["query.query_memory_bytes", "traversal"]),
        ("hops", {"table": star(360_000, 1), "nodes": 0, "hops": 1}, ["search.cache_bytes"]),
        ("hops", {"table": star(600_000, 1), "nodes": 0, "hops": 1}, ["query.query_memory_bytes", "building"]),
    ]
    keys = {"search.visited_nodes_max": 100_000, "search.cache_bytes": "5MiB", "query.query_memory_bytes": "12MiB"}
    with query.start(keys) as process:
        for kind, arguments, words in cases:
            error = refusal(over_http, process, kind, arguments)
            assert error.kind == "limit_exceeded" and all(word in error.message for word in words), error
        found = over_http(process, "hops", {"table": wide, "nodes": 0, "hops": 1, "filter": "target < 100000"})
        assert found == [[node, 1] for node in range(1, 100_000)]
        until("the memory is released", lambda: process.metrics()["nilas_query_memory_bytes"] == 0, 60)


def test_a_long_traversal_stops_when_it_is_cancelled(query):
    # Each node of the first path starts a search along the other rail of the ladder.
    rungs = range(100_000)
    pairs = [(2 * it + side, 2 * it + side + 2) for it in rungs for side in (0, 1)] + [(2 * it, 2 * it + 1) for it in rungs]
    pairs.append((2 * len(rungs) + 1, 2 * len(rungs)))
    name, _ = create(query, pyarrow.table(dict(zip(COLUMNS, zip(*pairs)))))
    assert over_http(query, "hops", {"table": name, "nodes": 0, "hops": 1}) == [[1, 1], [2, 1]]

    def listed():
        return [it for it in query.request("GET", "/v1/queries").json()["queries"] if it["sql"] == "POST /v1/graph/paths"]

    with concurrent.futures.ThreadPoolExecutor() as pool:
        running = pool.submit(refusal, over_http, query, "paths", {"table": name, "from": 0, "to": 2 * len(rungs), "k": 2})
        until("the traversal holds memory", lambda: listed() and query.metrics()["nilas_query_memory_bytes"] > 0, 60)
        assert query.request("DELETE", f"/v1/queries/{listed()[0]['id']}").status == 204
        assert running.result().kind == "cancelled"
    until("the traversal has ended", lambda: not listed(), 60)


def test_a_cached_graph_is_refused_to_callers_who_cannot_read_its_table_or_files(query, origin):
    narrow = ("narrow", "narrow-secret-key")
    with TableCatalog(origin) as catalog:
        catalog.create("mine", 1)
        secret = catalog.append("theirs", catalog.create("theirs", 2), 42)
        catalog.commit("mine_too", catalog.create("mine_too", 1), secret)
        client = {"access_key": narrow[0], "secret_key": narrow[1], "prefixes": [f"{catalog.folder}/mine*"]}
        with query.start({"query.storage_key": query.access_key}, clients=[client], catalogs=[catalog.item()]) as process:
            cases = {"neighbors": {"nodes": 42}, "hops": {"nodes": 42, "hops": 1}, "paths": {"from": 42, "to": 42}}
            for call, (kind, own) in itertools.product([over_http, in_sql], cases.items()):
                mine, theirs, mine_too = ({"table": f"db.{it}", "source": "n", "target": "n"} | own for it in ("mine", "theirs", "mine_too"))
                assert call(process, kind, theirs) == call(process, kind, mine_too)
                assert call(process, kind, mine, credential=narrow) == []
                for arguments, credential, status in [(theirs, narrow, 403), (mine_too, narrow, 403), (mine_too, "alice", 403), (theirs, None, 401)]:
                    assert refusal(call, process, kind, arguments, credential=credential).status == status
                catalog.play("*/tables/theirs", status=403, times=1)
                assert refusal(call, process, kind, theirs, credential="bob").status == 403
