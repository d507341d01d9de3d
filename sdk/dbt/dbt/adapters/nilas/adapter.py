"""What dbt's macros cannot do in SQL. The macros are in `dbt/include/nilas`."""

from typing import TYPE_CHECKING, ClassVar

from dbt_common.contracts.constraints import ConstraintType
from dbt_common.events.contextvars import get_node_info
from dbt_common.exceptions import DbtDatabaseError

from dbt.adapters.base import BaseRelation, ConstraintSupport, available
from dbt.adapters.sql import SQLAdapter

from .client import NilasError
from .column import NilasColumn
from .connections import NilasConnectionManager

if TYPE_CHECKING:
    import agate

TEMPORARY_MARK = "__dbt_tmp"


class NilasAdapter(SQLAdapter):
    ConnectionManager = NilasConnectionManager
    Column = NilasColumn
    # `CREATE TABLE AS` makes every column nullable.
    CONSTRAINT_SUPPORT: ClassVar = dict.fromkeys(ConstraintType, ConstraintSupport.NOT_SUPPORTED)

    @classmethod
    def date_function(cls) -> str:
        return "now()"

    @classmethod
    def convert_text_type(cls, agate_table: "agate.Table", col_idx: int) -> str:
        return "varchar"

    @classmethod
    def convert_integer_type(cls, agate_table: "agate.Table", col_idx: int) -> str:
        return "bigint"

    @classmethod
    def convert_number_type(cls, agate_table: "agate.Table", col_idx: int) -> str:
        return "double" if super().convert_number_type(agate_table, col_idx) == "float8" else "bigint"

    @classmethod
    def convert_datetime_type(cls, agate_table: "agate.Table", col_idx: int) -> str:
        has_zone = any(value and value.tzinfo for value in agate_table.columns[col_idx])
        return "timestamptz" if has_zone else "timestamp"

    def valid_incremental_strategies(self) -> list[str]:
        return ["append", "merge", "microbatch"]

    def expand_column_types(self, goal: BaseRelation, current: BaseRelation) -> None:
        """Text has no length that could be too short."""

    @available.parse_list
    def get_columns_in_relation(self, relation: BaseRelation) -> list[NilasColumn]:
        """Empty if there is no such relation. `information_schema` would also be empty for one that fails to load."""
        try:
            _, cursor = self.connections.add_select_query(f"describe {relation.render()}")
        except DbtDatabaseError as error:
            if isinstance(error.__cause__, NilasError) and error.__cause__.kind == "not_found":
                return []
            raise
        columns = [NilasColumn.described(name, type_name) for name, type_name, *_ in cursor.fetchall()]
        if TEMPORARY_MARK in relation.identifier and not relation.is_view:
            # dbt may add these columns to another table.
            _, cursor = self.connections.add_select_query(f"show create table {relation.render()}")
            lines = cursor.fetchone()[0].splitlines()
            for column in columns:
                column.definition = next((line.strip(" ,") for line in lines if line.startswith(f"  {column.quoted} ")), None)
        return columns

    def drop_schema(self, relation: BaseRelation) -> None:
        """`DROP SCHEMA` has no `CASCADE`."""
        for member in self.list_relations_without_caching(relation.without_identifier()):
            self.drop_relation(member)
        super().drop_schema(relation)

    @available
    def is_disposable(self, relation: BaseRelation) -> bool:
        """Whether each run recreates the table, so that a drop need not be recoverable: temporary tables and tests' failures."""
        is_own_table = get_node_info().get("node_relation", {}).get("alias") == relation.identifier
        return TEMPORARY_MARK in relation.identifier or (is_own_table and get_node_info()["resource_type"] == "test")

    @available.parse_none
    def replace_rows(self, relation: BaseRelation, table: "agate.Table") -> None:
        """Uploads a seed. Unlike `INSERT`, that takes a file of any size in one commit."""
        name = ".".join(self.stored_names(relation))
        with self.connections.exception_handler(name):
            try:
                self.connections.get_thread_connection().handle.replace_rows(name, (row.dict() for row in table.rows))
            except NilasError as error:
                if error.kind != "invalid_input":
                    raise
                hint = "If the seed's columns or types have changed, run `dbt seed --full-refresh`."
                raise NilasError(f"{error}\n{hint}", error.kind) from error

    @available
    def stored_names(self, relation: BaseRelation) -> list[str]:
        """The catalog, namespace and table as the catalog spells them. A name without quotes is in lower case."""
        parts = [
            (getattr(relation.path, part), getattr(relation.quote_policy, part)) for part in ("database", "schema", "identifier")
        ]
        return [name if is_quoted else name.lower() for name, is_quoted in parts if name]
