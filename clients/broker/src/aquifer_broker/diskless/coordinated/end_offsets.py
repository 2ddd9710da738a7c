"""Asks the coordinator where logs end, with one call for all who wait."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import AquiferError
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.shards import name_in_shard
from aquifer_rpc.process.supervised import SupervisedLoop

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 60.0


@dataclass(slots=True)
class _Call:
    keys: set[LogKey] = field(default_factory=set)
    ends: dict[LogKey, int] = field(default_factory=dict)
    done: asyncio.Event = field(default_factory=asyncio.Event)


class EndOffsets:
    """Batches requests for end offsets: those that arrive during a call share the next one. The owner enters `loop`."""

    def __init__(self, shard: int, client: CoordinatorClient) -> None:
        self._client = client
        self._next = _Call()
        self.loop = SupervisedLoop(
            name_in_shard("coordinated end offsets", shard), self._ask, interval_s=_INTERVAL_S
        )

    async def of(self, keys: Iterable[LogKey]) -> Mapping[LogKey, int]:
        """Returns the logs' end offsets, which cover every batch that was acknowledged before the call.

        Logs that the coordinator cannot vouch for are left out. The result may also have other
        callers' logs.
        """
        call = self._next
        call.keys.update(keys)
        self.loop.wake()
        await call.done.wait()
        return call.ends

    async def _ask(self) -> None:
        """Asks the coordinator for all end offsets that callers wait for, and wakes them even after a failure."""
        call, self._next = self._next, _Call()
        keys, keys_per_request = list(call.keys), COORDINATOR_REQUEST.most
        try:
            for start in range(0, len(keys), keys_per_request):
                batch = keys[start : start + keys_per_request]
                ends = zip(batch, await self._client.sync(batch), strict=True)
                # A negative end means that the coordinator cannot vouch for the log.
                call.ends.update((key, end) for key, end in ends if end >= 0)
        except AquiferError as error:
            # Clients retry quickly, and the loop that follows the logs reports an outage.
            logger.debug("end_offsets_unknown", error=str(error))
        finally:
            call.done.set()
