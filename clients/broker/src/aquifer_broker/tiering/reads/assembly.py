"""Assembles the path of remote reads."""

from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Annotated, Final

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.backpressure import ReadBackpressure
from aquifer_broker.tiering.reads.fetch_paths import DirectFetchPath, ManagerFetchPath
from aquifer_broker.tiering.reads.outcomes import SegmentOutcomes
from aquifer_broker.tiering.reads.purgatory import RemoteReads
from aquifer_broker.tiering.reads.rate_limit import RateLimitedFetchPath
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.reads.stall_detection import StallDetector, WatchedFetchPath
from aquifer_broker.tiering.reads.turns import ReadTurns

_READ_DEADLINE_S: Final = 30.0
# Longer than a slow store's read, shorter than client timeouts. The read continues, and the next fetch gets its result.
_STALLED_AFTER_S: Final = 5.0
_READ_BUDGET_BYTES: Final = 256 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settings:
    fetch_path: Annotated[str, "aquifer.remote.fetch.path"]
    max_reads: Annotated[int, "remote.log.reader.max.pending.tasks"]
    read_ahead_bytes: Annotated[int, "aquifer.remote.fetch.read.ahead.bytes"]
    bytes_per_s: Annotated[int, "remote.log.manager.fetch.max.bytes.per.second"]


class RemoteReading:
    """The reads of a broker's own tiered records, or of those of a read replica's source."""

    def __init__(
        self,
        running: AsyncExitStack,
        config: BrokerConfig,
        manager: ManagerClient,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        *,
        backpressure: ReadBackpressure | None = None,
        turns: ReadTurns | None = None,
    ) -> None:
        """Closing `running` cancels the reads in flight. Only a read replica needs `turns`."""
        settings = config.read(_Settings)
        self._manager = manager
        self._metadata = metadata
        self._stalls = StallDetector(_STALLED_AFTER_S)
        is_direct = settings.fetch_path == "direct"
        path = DirectFetchPath(manager, storage) if is_direct else ManagerFetchPath(manager)
        self._path = RateLimitedFetchPath(WatchedFetchPath(path, self._stalls))
        self._reads = RemoteReads(
            self._path,
            max_reads=settings.max_reads,
            budget_bytes=_READ_BUDGET_BYTES,
            deadline_s=_READ_DEADLINE_S,
            read_ahead_bytes=settings.read_ahead_bytes,
            backpressure=backpressure,
            turns=turns,
            allows_read_ahead=self._path.allows_read_ahead,
        )
        running.push_async_callback(self._reads.close)
        self._outcomes = SegmentOutcomes(metadata, storage)
        running.push_async_callback(self._outcomes.close)

    def remote_log(self, announcer: Announcer | None) -> TieredRemoteLog:
        """Returns the remote log that the request handlers read."""
        return TieredRemoteLog(
            self._manager,
            self._reads,
            announcer,
            self._stalls,
            self._metadata,
            outcomes=self._outcomes,
        )

    def reconfigure(self, config: BrokerConfig) -> None:
        """Applies the rate limit."""
        rate = config.read(_Settings).bytes_per_s
        self._path.set_rate(None if rate == LONG_MAX else rate)
