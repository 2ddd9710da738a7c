"""Compares a broker's or manager's clock with those of PostgreSQL and the metadata service."""

import asyncio
import time
from contextlib import AsyncExitStack
from math import inf
from typing import Final, Self

import structlog
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.ports import Clock
from aquifer_core.runtime.checked_clock import CheckedClock
from aquifer_rpc.channel import Channel
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_client.services.metadata import MetadataServiceClient

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 2.0
_AGREED_INTERVAL_S: Final = 10.0
"""The interval while the clocks agree. It can be long, because a jump of this process's clock shows
without a comparison.
"""
_DEADLINE_S: Final = 3.0


class ClockCheck:
    """Compares `clock` with the reference clocks periodically while the context is open.

    A skew is reported to the metadata service, which lists it for `aquifer status`.
    """

    def __init__(self, metadata: Channel, own: Clock, *, process: str) -> None:
        """`process` names this process to the operator."""
        self.clock = CheckedClock(own)
        self._metadata = MetadataServiceClient(metadata, deadline_s=_DEADLINE_S)
        self._process = process
        self._compared = asyncio.Event()
        self._is_skewed = False
        self._next_check_s = -inf
        # Whether the metadata service may have a report of a skew for this process. It starts as
        # True, because the previous process of this name may have left one.
        self._may_have_report = True
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        await self._running.enter_async_context(
            SupervisedLoop("clock check", self._check, interval_s=_INTERVAL_S, backoff_max_s=1.0)
        )
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()

    async def compared(self) -> CheckedClock:
        """Returns `clock` after its first comparison."""
        await self._compared.wait()
        return self.clock

    async def _check(self) -> None:
        """Compares the clocks and reports the result.

        While the clocks agree, they are compared only every `_AGREED_INTERVAL_S`. They are compared
        in every call while there is a skew, or an earlier report of one may need to be cleared.
        """
        now_s = time.monotonic()
        if now_s < self._next_check_s and not (self._may_have_report or self.clock.skew_ms()):
            return
        await self._compare()
        self._next_check_s = now_s + _AGREED_INTERVAL_S
        self._compared.set()
        await self._report(self.clock.skew_ms())

    async def _compare(self) -> None:
        asked_s = self.clock.monotonic_s()
        response = await self._metadata.describe_clocks()
        # The reference is the earlier of the two clocks, so that either can be wrong without
        # changing any timestamp.
        self.clock.compare(
            min(response.database_time_ms, response.service_time_ms), asked_s=asked_s
        )

    async def _report(self, skew_ms: int) -> None:
        """Logs the start or end of a skew, and reports the skew to the metadata service.

        A skew of 0 is sent only to clear an earlier report.
        """
        if skew_ms and not self._is_skewed:
            logger.error("clock_skewed", skew_ms=skew_ms, remedy="see `aquifer status`")
        elif self._is_skewed and not skew_ms:
            logger.info("clock_corrected")
        self._is_skewed = bool(skew_ms)
        if self._is_skewed or self._may_have_report:
            # Set before the call, which may take effect even if it fails.
            self._may_have_report = True
            skew = pb.ClockSkew(process=self._process, skew_ms=skew_ms)
            await self._metadata.report_clock(skew=skew)
            self._may_have_report = self._is_skewed
