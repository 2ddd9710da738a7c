"""Memory budget for fetch responses, shared by all connections."""


class ResponseBudget:
    """Bytes of fetched records held for clients that have not read them yet.

    Never blocks: when little is left a fetch gets less, down to `floor_bytes`, so that a slow consumer
    cannot stop the others and memory stays below limit + floor * connections (one batch may exceed it). Records count from when they
    were read.
    """

    def __init__(self, limit_bytes: int, floor_bytes: int = 64 * 1024) -> None:
        self._limit_bytes = limit_bytes
        self._floor_bytes = floor_bytes
        self.used_bytes = 0

    def grant(self, wanted_bytes: int, held_bytes: int = 0) -> int:
        """Bytes that a fetch may read now, given those it already holds."""
        floor_bytes = max(0, self._floor_bytes - held_bytes)
        return min(wanted_bytes, max(floor_bytes, self._limit_bytes - self.used_bytes))

    def hold(self, size_bytes: int) -> None:
        """Count bytes queued for a client."""
        self.used_bytes += size_bytes

    def release(self, size_bytes: int) -> None:
        """Releases bytes that were sent."""
        self.used_bytes -= size_bytes
