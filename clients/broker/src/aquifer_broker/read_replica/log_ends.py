"""Measures the source's log ends for the partitions in which a consumer waits beyond the tiered records."""

import time
from functools import partial
from typing import Final

from aquifer_core.bounds.services import SOURCE_RANGES
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.hosting.read_only import ReadOnlyPartition
from aquifer_broker.read_replica.clients import SourceClient

_POLL_S: Final = 0.5
_MAX_REPORT_AGE_S: Final = 10.0


class SourceLogEnds:
    """Asks the source until each doubt is settled, and not at all while there is none. The owner enters `loop`."""

    def __init__(self, source: SourceClient) -> None:
        self._source = source
        self._doubted: dict[TopicIdPartition, ReadOnlyPartition] = {}
        self._asked_s = time.monotonic()
        self.loop = SupervisedLoop("source log ends", self._measure, interval_s=_POLL_S)

    def watch(self, hosted: ReadOnlyPartition) -> None:
        """Takes the doubts of a partition from now on."""
        hosted.source.on_doubt = partial(
            self._doubted.__setitem__, hosted.topic_id_partition, hosted
        )

    async def _measure(self) -> None:
        for tip, hosted in tuple(self._doubted.items()):
            if not (hosted.is_leader and hosted.source.needs_end):
                del self._doubted[tip]
        before_s, self._asked_s = self._asked_s, time.monotonic()
        wanted = list(self._doubted)
        for start in range(0, len(wanted), SOURCE_RANGES.most):
            # The overlap covers a report that was being committed during the last call.
            within_s = min(time.monotonic() - before_s + _POLL_S, _MAX_REPORT_AGE_S)
            some = wanted[start : start + SOURCE_RANGES.most]
            for tip, end in await self._source.measured_ends(some, within_s):
                self._doubted[tip].source.measured(end)
                self._doubted[tip].refresh()
