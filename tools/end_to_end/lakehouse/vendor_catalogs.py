"""Mocks of the catalogs that the manual has recipes for: their paths, logins, prefixes and ways of vending keys."""

import dataclasses
import json
import urllib.parse
from collections.abc import Mapping
from typing import Any

from .policy_bucket import is_signed
from .vending_lake import DELEGATION, Lake

SECRET = "secret-of-the-recipe"
AWS_KEY = "AKIARECIPE"
TABLE_BUCKET_ARN = "arn:aws:s3tables:eu-central-1:123456789012:bucket/lake"

Response = tuple[int, bytes, dict[str, str]]


@dataclasses.dataclass(frozen=True)
class Vendor:
    """What a server demands and returns. Without `token_path`, `has_token` or `service`, it has no login."""

    root: str
    warehouse: str | None
    prefix: str
    # The field of `/v1/config` that has the prefix.
    prefix_field: str = "overrides"
    # Where `/v1/config` is served, if not below `root`.
    config_root: str | None = None
    overrides_uri: bool = False
    token_path: str | None = None
    client_id: str = "nilas"
    scope: str = ""
    has_token: bool = False
    # The service of SigV4 signatures.
    service: str | None = None
    headers: Mapping[str, str] = dataclasses.field(default_factory=dict)
    # The fields of a loaded table that have its key.
    key_fields: tuple[str, ...] = ("config", "storage-credentials")
    page_token: str = "next-page-token"


POLARIS_TOKENS = "/api/catalog/v1/oauth/tokens"
VENDORS = {
    "polaris": Vendor("/api/catalog", "lake", "lake", token_path=POLARIS_TOKENS, scope="PRINCIPAL_ROLE:ALL", headers={"polaris-realm": "POLARIS"}),
    "lakekeeper": Vendor(
        "/catalog", "lake", "0c6f3b52-7a1e-11f0-8de9-0242ac120002", "defaults", overrides_uri=True,
        token_path="/realms/iceberg/protocol/openid-connect/token", scope="lakekeeper",
    ),
    "nessie": Vendor("/iceberg", None, "main%7Cwarehouse", "defaults", config_root="/iceberg/main", overrides_uri=True, key_fields=()),
    "glue": Vendor("/iceberg", "123456789012", "catalogs/123456789012", "defaults", service="glue", key_fields=()),
    "s3tables": Vendor(
        "/iceberg", TABLE_BUCKET_ARN, urllib.parse.quote(TABLE_BUCKET_ARN, safe=""), "defaults", service="s3tables",
        key_fields=(), page_token="nextPageToken",
    ),
    "unity": Vendor("/api/2.1/unity-catalog/iceberg-rest", "main", "catalogs/main", has_token=True, key_fields=("config",)),
    "biglake": Vendor(
        "/iceberg/v1/restcatalog", "gs://lake", "projects/123456789012/catalogs/lake", has_token=True,
        headers={"x-goog-user-project": "my-project"}, key_fields=(),
    ),
    "snowflake": Vendor(
        "/polaris/api/catalog", "ANALYTICS", "ANALYTICS", token_path=f"/polaris{POLARIS_TOKENS}", client_id="", scope="session:role:READER"
    ),
}


class VendorCatalog(Lake):
    """Lists one table on each page."""

    def __init__(self, vendor: Vendor) -> None:
        super().__init__()
        self.vendor, self.prefix, self.page_size = vendor, vendor.prefix, 1
        self.client = (vendor.client_id, SECRET)
        self.tokens = set() if vendor.token_path else {SECRET} if vendor.has_token else None

    def vend(self, name: str, headers: Mapping[str, str]) -> dict[str, Any]:
        vended = super().vend(name, headers) if self.vendor.key_fields and DELEGATION in headers else {}
        return {field: value for field, value in vended.items() if field in self.vendor.key_fields}

    def _answer(self, method: str, path: str, query: str, headers: dict[str, str], body: str) -> Response:
        vendor = self.vendor
        refusal: Response = (400, b'{"message": "not as this catalog expects"}', {})
        if not vendor.headers.items() <= headers.items() or not self._is_signed(method, path, query, headers):
            return refusal
        if path == vendor.token_path:
            form = dict(urllib.parse.parse_qsl(body))
            return self._token(body) if (form.get("grant_type"), form.get("scope")) == ("client_credentials", vendor.scope) else refusal
        is_config = path == f"{vendor.config_root or vendor.root}/v1/config"
        if is_config and dict(urllib.parse.parse_qsl(query)).get("warehouse") != vendor.warehouse:
            return refusal
        if not is_config and not path.startswith(f"{vendor.root}/v1/{vendor.prefix}/"):
            return refusal
        status, document, more = super()._answer(method, "/v1/config" if is_config else path.removeprefix(vendor.root), query, headers, body)
        return status, document.replace(b"next-page-token", vendor.page_token.encode()), more

    def _config(self) -> Response:
        config = {"defaults": {}, "overrides": {"uri": f"{self.url}{self.vendor.root}/"} if self.vendor.overrides_uri else {}}
        config[self.vendor.prefix_field]["prefix"] = self.prefix
        return 200, json.dumps(config).encode(), {}

    def _is_signed(self, method: str, path: str, query: str, headers: Mapping[str, str]) -> bool:
        if not self.vendor.service:
            return True
        pairs = urllib.parse.parse_qsl(query, keep_blank_values=True)
        # Services other than S3 encode the path twice.
        is_valid = is_signed(method, urllib.parse.quote(path), pairs, headers, SECRET)
        return is_valid and f"/eu-central-1/{self.vendor.service}/aws4_request" in headers["authorization"]
