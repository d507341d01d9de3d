"""Random operations give the same results and errors on the built-in catalog as on PyIceberg's SqlCatalog."""

import collections
import random

import pyarrow
import pytest
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.transforms import BucketTransform, IdentityTransform
from pyiceberg.types import ListType, LongType, StringType

from lakehouse.platform import Lake

NESTED = pyarrow.struct([("x", pyarrow.list_(pyarrow.int32())), ("y", pyarrow.map_(pyarrow.string(), pyarrow.float64()))])
SCHEMA = pyarrow.schema([("nested", NESTED), ("id", pyarrow.int64())])
NAMESPACES = [("a",), ("b",), ("a", "inner")]


class Oracle(SqlCatalog):
    """With one intended difference: losing a sequence number to another branch is a conflict, which clients retry."""

    def commit_table(self, *arguments):
        try:
            return super().commit_table(*arguments)
        except ValueError as error:
            if "older than last sequence number" not in str(error):
                raise
            raise CommitFailedException(error) from error


class Side:
    """Each operation takes its random choices from `draw`, which is seeded alike on both sides."""

    def __init__(self, catalog):
        self.catalog = catalog
        # The tables as they were at an earlier step, to commit against metadata that has changed since.
        self.earlier = {}

    def create_namespace(self, draw):
        namespace = draw.choice(NAMESPACES)
        # The oracle's parents exist only while they have children.
        if len(namespace) == 1 or self.catalog.namespace_exists(namespace[:1]):
            self.catalog.create_namespace(namespace, {"owner": "x"})

    def drop_namespace(self, draw):
        namespace = draw.choice(NAMESPACES)
        if not self.catalog.list_namespaces(namespace):
            self.catalog.drop_namespace(namespace)

    def change_namespace(self, draw):
        removed, updated = draw.sample("pqr", 2)
        return self.catalog.update_namespace_properties(draw.choice(NAMESPACES), {removed}, {updated: str(draw.random())})

    def create(self, draw):
        self.catalog.create_table(self.any_name(draw), SCHEMA, properties={"format-version": draw.choice("122")})

    def create_with_rows(self, draw):
        name = self.any_name(draw)
        # The oracle checks these only at the commit, or not at all, and stages no table in a nested namespace.
        if len(name) == 2 and self.catalog.namespace_exists(name[:-1]) and not self.catalog.table_exists(name):
            with self.catalog.create_table_transaction(name, SCHEMA) as transaction:
                transaction.append(rows(draw))

    def drop(self, draw):
        name = self.any_name(draw)
        self.catalog.drop_table(name)
        self.earlier.pop(name, None)

    def rename(self, draw):
        source, destination = self.table(draw).name(), self.any_name(draw)
        if source != destination:
            self.catalog.rename_table(source, destination)
            self.earlier.pop(source, None)

    def append(self, draw):
        self.table(draw).append(rows(draw))

    def append_to_branch(self, draw):
        self.table(draw, may_be_stale=False).append(rows(draw), branch="side")

    def delete(self, draw):
        self.table(draw).delete(f"id < {draw.randrange(50)}")

    def change_schema(self, draw):
        column, other = draw.sample("cde", 2)
        kind = draw.choice([StringType(), ListType(1, LongType(), False)])
        with self.table(draw).update_schema() as update:
            changes = [(update.add_column, kind)] * 3 + [(update.rename_column, other), (update.delete_column,)]
            change, *arguments = draw.choice(changes)
            change(column, *arguments)

    def change_partitioning(self, draw):
        # A stale client sends no requirement that covers the ID of its new spec.
        table = self.table(draw, may_be_stale=False)
        with table.update_spec() as update:
            update.add_field("id", BucketTransform(draw.randint(1, 3)))

    def sort(self, draw):
        with self.table(draw).update_sort_order() as update:
            draw.choice([update.asc, update.desc])("id", IdentityTransform())

    def change_properties(self, draw):
        with self.table(draw).transaction() as transaction:
            transaction.set_properties({draw.choice("pq"): str(draw.random())}).set_properties(r="1").remove_properties("r")

    def upgrade(self, draw):
        name = self.table(draw).name()
        with self.catalog.load_table(name).transaction() as transaction:
            transaction.upgrade_table_version(2)
        self.earlier.pop(name, None)

    def change_references(self, draw):
        table = self.table(draw, may_be_stale=False)
        snapshot = draw.choice(table.snapshots()).snapshot_id
        with table.manage_snapshots() as manage:
            changes = [(manage.create_tag, snapshot, "tag"), (manage.create_branch, snapshot, "side")]
            change, *arguments = draw.choice([*changes, (manage.remove_tag, "tag"), (manage.set_current_snapshot, snapshot)])
            change(*arguments)

    def expire(self, draw):
        table = self.table(draw, may_be_stale=False)
        table.maintenance.expire_snapshots().by_id(draw.choice(table.snapshots()).snapshot_id).commit()
        self.earlier.pop(table.name(), None)

    def any_name(self, draw):
        return (*draw.choice(NAMESPACES), draw.choice("tu"))

    def table(self, draw, may_be_stale=True):
        name = draw.choice(self.names() or [self.any_name(draw)])
        stale, self.earlier[name] = self.earlier.get(name), self.catalog.load_table(name)
        return stale if may_be_stale and stale and draw.random() < 0.3 else self.catalog.load_table(name)

    def namespaces(self):
        top = self.catalog.list_namespaces()
        return sorted([*top, *(child for parent in top for child in self.catalog.list_namespaces(parent))])

    def names(self, namespaces=None):
        return sorted(name for namespace in namespaces or self.namespaces() for name in self.catalog.list_tables(namespace))

    def state(self):
        # The oracle gives a namespace no default location.
        properties = {it: self.catalog.load_namespace_properties(it) | {"location": None} for it in self.namespaces()}
        return properties, {name: describe(self.catalog.load_table(name).metadata) for name in self.names(list(properties))}

    def contents(self):
        return {name: sorted(self.catalog.load_table(name).scan().to_arrow()["id"].to_pylist()) for name in self.names()}


OPERATIONS = [
    *[Side.append, Side.change_schema, Side.change_references] * 3,
    *[Side.create_namespace, Side.drop_namespace, Side.change_namespace, Side.create, Side.create_with_rows, Side.drop, Side.rename],
    *[Side.append_to_branch, Side.delete, Side.change_partitioning, Side.sort, Side.change_properties, Side.upgrade, Side.expire],
]


def rows(draw):
    return pyarrow.table({"id": draw.sample(range(100), 2)})


def describe(metadata):
    """All but what is random: snapshots are named by their position."""
    position = {snapshot.snapshot_id: index for index, snapshot in enumerate(metadata.snapshots)}.get
    same = {"format_version", "schemas", "current_schema_id", "last_column_id", "partition_specs", "default_spec_id"}
    return {
        **metadata.model_dump(include=same | {"last_partition_id", "sort_orders", "default_sort_order_id", "last_sequence_number"}),
        "properties": {name: value for name, value in metadata.properties.items() if len(name) == 1},
        "snapshots": [(position(it.parent_snapshot_id), it.sequence_number, it.schema_id, it.summary.operation) for it in metadata.snapshots],
        "refs": {name: (ref.snapshot_ref_type, position(ref.snapshot_id)) for name, ref in metadata.refs.items()},
        "current": position(metadata.current_snapshot_id),
    }


def outcome(operation, side, seed):
    try:
        return operation(side, random.Random(seed))
    except Exception as error:  # noqa: BLE001 - its type is the result that is compared.
        print(f"{type(side.catalog).__name__}: {error!r}")
        return type(error)


@pytest.mark.filterwarnings("ignore:Delete operation did not match")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20))])
def test_random_operations_agree_with_the_oracle(tmp_path, seed):
    draw, succeeded = random.Random(seed), collections.Counter()
    with Lake(tmp_path / "lake") as lake:
        ours = Side(lake.pyiceberg())
        oracle = Side(Oracle("oracle", uri="sqlite:///:memory:", warehouse=(tmp_path / "oracle").as_uri()))
        for operation in [Side.create_namespace] * 4 + [Side.create] * 3 + draw.choices(OPERATIONS, k=80):
            step_seed = draw.random()
            print(operation.__name__)
            expected = outcome(operation, oracle, step_seed)
            assert outcome(operation, ours, step_seed) == expected
            assert ours.state() == oracle.state()
            succeeded[operation] += not isinstance(expected, type)
        assert ours.contents() == oracle.contents()
    assert succeeded[Side.append] and succeeded.total() > 30
