"""Assembles the path of remote reads."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Annotated, Final, Self

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.backpressure import ReadBackpressure
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.fetch_paths import DirectFetchPath, ManagerFetchPath
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic
from aquifer_broker.tiering.reads.outcomes import SegmentOutcomes
from aquifer_broker.tiering.reads.purgatory import RemoteReads
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.reads.stall_detection import StallDetector, WatchedFetchPath

_READ_DEADLINE_S: Final = 30.0
# Longer than a slow store's read, shorter than client timeouts. The read continues, and the next fetch gets its result.
_STALLED_AFTER_S: Final = 5.0
_READ_BUDGET_BYTES: Final = 256 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class _Settings:
    fetch_path: Annotated[str, "aquifer.remote.fetch.path"]
    max_reads: Annotated[int, "remote.log.reader.max.pending.tasks"]
    read_ahead_bytes: Annotated[int, "aquifer.remote.fetch.read.ahead.bytes"]
    max_loop_delay_ms: Annotated[int, "aquifer.remote.fetch.max.loop.delay.ms"]
    bytes_per_s: Annotated[int, "remote.log.manager.fetch.max.bytes.per.second"]


class RemoteReading:
    """The reads of a broker's own tiered records, or of those of a read replica's source.

    Leaving the context cancels the reads in flight.

    Attributes:
        admission: Decides when each read starts.
    """

    def __init__(
        self,
        config: BrokerConfig,
        manager: ManagerClient,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        *,
        hot: HotTraffic | None = None,
        make_backpressure: Callable[..., ReadBackpressure] = ReadBackpressure,
    ) -> None:
        """`hot` is the traffic that has priority over remote reads; a read replica has none."""
        settings = config.read(_Settings)
        self._manager = manager
        self._metadata = metadata
        backpressure = None
        if hot is not None and settings.max_loop_delay_ms:
            backpressure = make_backpressure(
                target_s=settings.max_loop_delay_ms / 1000, max_reads=settings.max_reads, hot=hot
            )
        budget = ReadBudget(max_reads=settings.max_reads, budget_bytes=_READ_BUDGET_BYTES)
        self.admission = ReadAdmission(budget, backpressure)
        self._stalls = StallDetector(_STALLED_AFTER_S)
        is_direct = settings.fetch_path == "direct"
        path = DirectFetchPath(manager, storage) if is_direct else ManagerFetchPath(manager)
        self._reads = RemoteReads(
            WatchedFetchPath(path, self._stalls),
            self.admission,
            deadline_s=_READ_DEADLINE_S,
            read_ahead_bytes=settings.read_ahead_bytes,
        )
        self._outcomes = SegmentOutcomes(metadata, storage)
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        await self._running.enter_async_context(self.admission)
        self._running.push_async_callback(self._reads.close)
        self._running.push_async_callback(self._outcomes.close)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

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
        self.admission.set_rate(None if rate == LONG_MAX else rate)
