"""The fields of a profile, and the connections of dbt's threads."""

import contextlib
import dataclasses
import ipaddress
import os
import urllib.parse
from collections.abc import Iterator

from dbt_common.exceptions import DbtConfigError, DbtDatabaseError

from dbt.adapters.contracts.connection import AdapterResponse, Connection, ConnectionState, Credentials
from dbt.adapters.sql import SQLConnectionManager

from .client import Client, Cursor, NilasError


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


@dataclasses.dataclass
class NilasCredentials(Credentials):
    """`database` is the name of a catalog, and `schema` that of a namespace."""

    endpoint: str = "http://127.0.0.1:9003"
    access_key: str | None = None
    secret_key: str | None = dataclasses.field(default=None, repr=False)
    token: str | None = dataclasses.field(default=None, repr=False)

    @property
    def type(self) -> str:
        return "nilas"

    @property
    def unique_field(self) -> str:
        return self.endpoint

    def _connection_keys(self) -> tuple[str, ...]:
        """What dbt may print."""
        return ("endpoint", "access_key", "database", "schema")

    def client(self) -> Client:
        if not self.endpoint.startswith(("http://", "https://")):
            raise DbtConfigError(f"the endpoint {self.endpoint} must start with http:// or https://")
        host = urllib.parse.urlsplit(self.endpoint).hostname or ""
        if (allow := os.environ.get("NILAS_ALLOW_HTTP", "")) not in ("", "false", "0", "true", "1"):
            raise DbtConfigError(f'NILAS_ALLOW_HTTP is "{allow}"; set it to true or false')
        if self.endpoint.startswith("http://") and not _is_loopback(host) and allow not in ("true", "1"):
            problem = f"the secret key or token would reach {host} in plain text"
            raise DbtConfigError(f"{problem}; use an https:// endpoint, or set NILAS_ALLOW_HTTP=true")
        if self.token and not self.access_key:
            authorization = f"Bearer {self.token}"
        elif self.access_key and self.secret_key and not self.token:
            authorization = Client.basic(self.access_key, self.secret_key)
        else:
            raise DbtConfigError("the profile needs either access_key and secret_key, or token; `nilas connect dbt` prints one")
        return Client(self.endpoint, authorization, self.database, self.schema)


class NilasConnectionManager(SQLConnectionManager):
    TYPE = "nilas"

    @classmethod
    def open(cls, connection: Connection) -> Connection:
        if connection.state != ConnectionState.OPEN:
            connection.handle = connection.credentials.client()
            connection.state = ConnectionState.OPEN
        return connection

    @contextlib.contextmanager
    def exception_handler(self, sql: str) -> Iterator[None]:
        try:
            yield
        except NilasError as error:
            raise DbtDatabaseError(str(error)) from error

    def cancel(self, connection: Connection) -> None:
        connection.handle.cancel()

    @classmethod
    def get_response(cls, cursor: Cursor) -> AdapterResponse:
        message = "OK" if cursor.rows_written is None else f"OK {cursor.rows_written}"
        return AdapterResponse(_message=message, rows_affected=cursor.rows_written, query_id=cursor.query_id)

    @classmethod
    def data_type_code_to_name(cls, type_code: int | str) -> str:
        return str(type_code)

    def begin(self) -> None:
        """Each statement commits by itself."""

    def commit(self) -> None:
        """Each statement commits by itself."""
