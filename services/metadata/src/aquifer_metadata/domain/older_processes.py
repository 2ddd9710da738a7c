"""Notices processes of release 0.3.0 or earlier, which do not know rewritten segments, by the calls that they repeat."""

from collections.abc import Awaitable, Callable, Collection
from typing import Final

from aquifer_core.cluster_metadata.identity import USER_AGENT

_REPEATED_BY: Final = {
    "Heartbeat": "a broker",
    "ListTaskPauses": "a manager",
    "ClaimShards": "a coordinator",
    "DescribeOwner": "a storage service",
}
_MAX_CALLERS: Final = 100


class OlderProcesses:
    """Collects older callers in memory, so that recording them does not delay a request."""

    def __init__(self, record: Callable[[Collection[str]], Awaitable[None]]) -> None:
        self._record = record
        self._seen: set[str] = set()

    @staticmethod
    def watches(method: str) -> bool:
        """Whether calls of this method should be passed to `note`."""
        return method in _REPEATED_BY

    def note(self, method: str, user_agent: str, peer: str) -> None:
        """Remembers the caller if it is an older Python process. Apache Kafka's plugin never uses segments that are rewritten."""
        is_older = "grpc-python" in user_agent and USER_AGENT not in user_agent.split()
        if is_older and len(self._seen) < _MAX_CALLERS:
            host = peer.partition(":")[2].rpartition(":")[0]
            self._seen.add(f"{_REPEATED_BY[method]} at {host}")

    async def flush(self) -> None:
        """Records the callers since the last time. Call it every few seconds."""
        if seen := set(self._seen):
            await self._record(seen)
            self._seen -= seen
