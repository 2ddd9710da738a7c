"""Notices processes of earlier releases by the calls that they repeat. Up to 0.3.0 they know no rewritten segments, and up to 0.4.0 no shards."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from aquifer_core.cluster_metadata.identity import USER_AGENT
from aquifer_core.journal.shards import SHARDS_USER_AGENT

_REPEATED_BY: Final = {
    "Heartbeat": "a broker",
    "ListTaskPauses": "a manager",
    "ClaimShards": "a coordinator",
    "DescribeOwner": "a storage service",
}
_MAX_CALLERS: Final = 100
WITHOUT_REWRITES: Final = "0.3.0"
_WITHOUT_SHARDS: Final = "0.4.0"


class OlderProcesses:
    """Collects older callers in memory, so that recording them does not delay a request."""

    def __init__(self, record: Callable[[Mapping[str, str]], Awaitable[None]]) -> None:
        """`record` takes the latest release that each caller can be of."""
        self._record = record
        self._seen: dict[str, str] = {}

    @staticmethod
    def watches(method: str) -> bool:
        """Whether calls of this method should be passed to `note`."""
        return method in _REPEATED_BY

    def note(self, method: str, user_agent: str, peer: str) -> None:
        """Remembers the caller if it is an older Python process. Apache Kafka's plugin never uses segments that are rewritten."""
        parts = user_agent.split()
        is_older = "grpc-python" in user_agent and SHARDS_USER_AGENT not in parts
        if is_older and len(self._seen) < _MAX_CALLERS:
            host = peer.partition(":")[2].rpartition(":")[0]
            if USER_AGENT in parts:
                self._seen[f"{_REPEATED_BY[method]} of 0.4.0 at {host}"] = _WITHOUT_SHARDS
            else:
                self._seen[f"{_REPEATED_BY[method]} at {host}"] = WITHOUT_REWRITES

    async def flush(self) -> None:
        """Records the callers since the last time. Call it every few seconds."""
        if seen := dict(self._seen):
            await self._record(seen)
            for caller in seen:
                del self._seen[caller]
