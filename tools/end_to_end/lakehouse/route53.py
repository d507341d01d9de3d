"""A hosted zone behind Route 53's REST API on loopback, and deploy/terraform/register.py running against it with the
real `aws` command. The mock follows the API reference: a batch is atomic, and a deletion must match exactly."""

import pathlib
import sys
import threading
import xml.etree.ElementTree as xml
from collections.abc import Callable
from typing import Any, Self

from .deployment import DEPLOY
from .http_service import HttpService, Request
from .process import Child

HOSTED_ZONE, DOMAIN = "Z1", "nilas.test"
NAMESPACE = "https://route53.amazonaws.com/doc/2013-04-01/"
SOA = f"<Name>{DOMAIN}.</Name><Type>SOA</Type><TTL>10</TTL>"

Response = tuple[int, dict[str, Any], bytes]


class HostedZone:
    """`running` are the addresses that EC2 lists."""

    def __init__(self) -> None:
        self.running: list[str] = []
        self._records: dict[tuple[str, str], xml.Element] = {}
        self._lock = threading.Lock()
        self._service = HttpService(self._respond)

    def resolve(self, label: str) -> list[str]:
        """The addresses of a name in the zone. As in RFC 4592, the wildcard stands in only for a name without records."""
        with self._lock:
            for name in (f"{label}.{DOMAIN}.", f"\\052.{DOMAIN}."):
                if found := [it.findtext(".//Value", "") for (own, _), it in self._records.items() if own == name]:
                    return sorted(found)
        return []

    def start(self, arguments: list[str], log: pathlib.Path, ready: Callable[[], bool] = lambda: True) -> Child:
        """Runs the program with short pauses."""
        environment = {"PATH": f"{pathlib.Path(sys.executable).parent}:/usr/bin:/bin", "HOME": str(log.parent)}
        environment |= {"AWS_ENDPOINT_URL": self._service.url, "AWS_EC2_METADATA_DISABLED": "true"}
        environment |= {"AWS_DEFAULT_REGION": "us-east-1", "AWS_ACCESS_KEY_ID": "role", "AWS_SECRET_ACCESS_KEY": "secret"}
        command = [sys.executable, "-I", "-u", DEPLOY / "terraform" / "register.py", *arguments]
        return Child("the registrar", [*command, "--interval-seconds=0.1", "--listing-seconds-min=3"], log, environment, ready)

    def _respond(self, request: Request) -> Response:
        if request.path == "/":
            assert b"Action=DescribeInstances&" in request.body
            items = "".join(f"<item><privateIpAddress>{it}</privateIpAddress></item>" for it in self.running)
            found = f"<reservationSet><item><instancesSet>{items}</instancesSet></item></reservationSet>"
            return _response(200, "DescribeInstancesResponse", found)
        assert request.path.rstrip("/") == f"/2013-04-01/hostedzone/{HOSTED_ZONE}/rrset"
        with self._lock:
            return self._list() if request.method == "GET" else self._change(request.body.decode())

    def _list(self) -> Response:
        records = "".join(xml.tostring(it, "unicode") for it in self._records.values())
        listed = f"<ResourceRecordSets><ResourceRecordSet>{SOA}</ResourceRecordSet>{records}</ResourceRecordSets>"
        return _response(200, "ListResourceRecordSetsResponse", f"{listed}<IsTruncated>false</IsTruncated>")

    def _change(self, body: str) -> Response:
        records = dict(self._records)
        for change in xml.fromstring(body.replace(f' xmlns="{NAMESPACE}"', "").replace(">*.", ">\\052.")).iter("Change"):
            [record] = change.iter("ResourceRecordSet")
            assert (record.findtext("Type"), record.findtext("MultiValueAnswer")) == ("A", "true")
            key = (record.findtext("Name", ""), record.findtext("SetIdentifier", ""))
            if change.findtext("Action") == "UPSERT":
                records[key] = record
            elif key not in records or sorted(records.pop(key).itertext()) != sorted(record.itertext()):
                return _response(400, "ErrorResponse", "<Error><Code>InvalidChangeBatch</Code></Error>")
        self._records = records
        return _response(200, "ChangeResourceRecordSetsResponse", "<ChangeInfo><Id>C1</Id><Status>PENDING</Status></ChangeInfo>")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._service.stop()


def _response(status: int, element: str, content: str) -> Response:
    return status, {}, f"<{element}>{content}</{element}>".encode()
