"""Hands out producer ids from blocks reserved in the cluster metadata."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.ports import ClusterMetadata

_BLOCK_SIZE: Final = 1000
_RESERVED_TOGETHER: Final = 10_000


class ProducerIdAllocator:
    """Allocates cluster-wide unique ids.

    `loop`, entered by the owner, reserves them ahead, so that idempotent producers can start during a metadata outage.
    """

    def __init__(self, metadata: ClusterMetadata, node_id: int) -> None:
        self._metadata = metadata
        self._node_id = node_id
        self._reserved: deque[int] = deque()
        self._reservations: RequestBatcher[None, None] = RequestBatcher(
            self._refill, most_together=_RESERVED_TOGETHER
        )
        self.loop = SupervisedLoop("producer ids", self._reserve, interval_s=10.0)

    async def allocate(self) -> int:
        """A new id.

        Raises:
            UnavailableError: No id is reserved and the metadata service is unavailable.
        """
        while not self._reserved:
            await self._reserve()
        return self._reserved.popleft()

    async def _reserve(self) -> None:
        """Concurrent callers share a call, so that in an outage they do not each wait for their own to time out."""
        await self._reservations.answer(None)

    async def _refill(self, callers: Sequence[None]) -> Sequence[None]:
        if len(self._reserved) < _BLOCK_SIZE // 2:
            block = await self._metadata.allocate_producer_ids(self._node_id, _BLOCK_SIZE)
            self._reserved.extend(range(block.first_id, block.first_id + block.count))
        return callers
