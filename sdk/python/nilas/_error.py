"""The exception of a failed request."""


class NilasError(Exception):
    """`kind` is the server's, such as `not_found` or `gone`. `status` is 0 if there was no complete response."""

    def __init__(self, message: str, kind: str = "unavailable", status: int = 0, key_reused: bool = False) -> None:
        super().__init__(message)
        self.kind = kind
        self.status = status
        self.key_reused = key_reused
        """Whether the write's idempotency key was used for other content. No retry can succeed."""

    @property
    def is_temporary(self) -> bool:
        return self.kind == "unavailable" or self.status in (429, 502, 503, 504)
