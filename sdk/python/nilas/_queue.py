"""Sends to a queue, and receives from it as a member of a consumer group."""

from collections.abc import Iterable, Mapping
from typing import Any, Literal, TypedDict

from . import _keys
from ._http import Server, path


class Message(TypedDict):
    offset: int
    sent_at: str
    body: Any


class Sent(TypedDict):
    first_offset: int
    last_offset: int
    replayed: bool


class Batch:
    """Messages that are leased to this consumer."""

    def __init__(self, queue: "Queue", group: str, response: dict[str, Any]) -> None:
        self._queue = queue
        self._lease = {"group": group, "receipt": response["receipt"]}
        self.messages: list[Message] = response["messages"]
        self.deliveries: int = response["deliveries"]
        """How often the batch has been delivered, including this time."""

    def ack(self) -> None:
        """Moves the group past the batch. Fails with `conflict` if it has been delivered again meanwhile."""
        self._queue._post("ack", self._lease)


class Queue:
    def __init__(self, server: Server, name: str) -> None:
        self._server = server
        self.name = name

    def send(self, messages: Iterable[object], *, key: str | None = None) -> Sent:
        """Appends all of the messages or none. Each is a JSON value."""
        if isinstance(messages, str | bytes | Mapping):
            raise TypeError("send takes a list of messages; write send([message])")
        headers = {"Idempotency-Key": _keys.for_write(f"queue {self.name}", key)}
        sent: Sent = self._post("messages", {"messages": list(messages)}, headers)
        return sent

    def receive(self, group: str, *, limit: int = 100, wait: float = 0, lease: float = 30) -> Batch | None:
        """Leases the group's next batch for `lease` seconds. Returns `None` if there is none within `wait` seconds."""
        response = self._post("receive", {"group": group, "limit": limit, "wait_seconds": wait, "lease_seconds": lease})
        return Batch(self, group, response) if response["receipt"] else None

    def seek(self, group: str, to: Literal["earliest", "latest"]) -> None:
        """Moves a group before the oldest message, or after the newest."""
        self._post("seek", {"group": group, "to": to})

    def _post(self, route: str, value: object, headers: dict[str, str] | None = None) -> Any:
        return self._server.post(path("queues", self.name, route), value, headers)
