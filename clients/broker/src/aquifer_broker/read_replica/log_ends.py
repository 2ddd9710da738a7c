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
    """Polls the source's log end offsets for the partitions that are in doubt.

    A partition is *in doubt* while a consumer waits beyond its tiered records, and the last
    measured log end cannot tell whether the consumer's offset is valid. The source is not asked
    while no partition is in doubt. The owner enters `loop`.
    """

    def __init__(self, source: SourceClient) -> None:
        self._source = source
        self._doubted: dict[TopicIdPartition, ReadOnlyPartition] = {}
        self._asked_s = time.monotonic()
        self.loop = SupervisedLoop("source log ends", self._measure, interval_s=_POLL_S)

    def watch(self, hosted: ReadOnlyPartition) -> None:
        """Lets a partition ask for a new measurement whenever it is in doubt."""
        hosted.source.on_doubt = partial(
            self._doubted.__setitem__, hosted.topic_id_partition, hosted
        )

    async def _measure(self) -> None:
        """Fetches the source's log end for each partition that is still in doubt, and stores it."""
        for tip, hosted in tuple(self._doubted.items()):
            if not (hosted.is_leader and hosted.source.needs_end):
                del self._doubted[tip]
        previous_poll_s, self._asked_s = self._asked_s, time.monotonic()
        wanted = list(self._doubted)
        for start in range(0, len(wanted), SOURCE_RANGES.most):
            # Apache Kafka's brokers report their log ends to the source's metadata service. Ask for
            # the reports since the previous poll, plus `_POLL_S` for any being stored at that time.
            within_s = min(time.monotonic() - previous_poll_s + _POLL_S, _MAX_REPORT_AGE_S)
            batch = wanted[start : start + SOURCE_RANGES.most]
            for tip, end in await self._source.measured_ends(batch, within_s):
                self._doubted[tip].source.measured(end)
                self._doubted[tip].refresh()
