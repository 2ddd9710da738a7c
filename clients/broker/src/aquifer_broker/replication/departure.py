"""Delays a shutdown that would take a partition below `min.insync.replicas`.

Readiness cannot prevent that: a rollout stops its first broker whatever the state of the others, and
a running broker that lags stays ready.
"""

import asyncio
import random
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, Final

import structlog
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import UnavailableError

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.messages import RequestKind

logger = structlog.get_logger(__name__)


_PAUSE_S: Final = 0.5
_ANSWER_S: Final = 2.0
_SILENCE_S: Final = 10.0
"""After this long, registered brokers that do not answer are taken as stopped. Their leases outlive
them if the metadata service has stopped too."""
_LOGGED_PARTITIONS: Final = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class DepartureSettings:
    """The broker's settings for its shutdown."""

    node_id: Annotated[int, "node.id"]
    max_wait_ms: Annotated[int, "aquifer.shutdown.isr.wait.ms"]


class Intent(Enum):
    """What a broker is about to do. The values are the payloads of its answer."""

    RUNNING = b"running"
    WAITING = b"waiting"
    LEAVING = b"leaving"


class Departure:
    """Decides when this broker may leave its ISRs.

    A broker's `Intent` is RUNNING until its shutdown begins, and then LEAVING. It asks the other
    brokers for their intents, and leaves if each of its partitions with a spare replica keeps the
    minimum ISR among those that are RUNNING or WAITING. Otherwise it shows WAITING for a random
    pause, and then tries again as LEAVING. The cost is a shutdown that can take
    `aquifer.shutdown.isr.wait.ms` longer. After that time, or if no other broker keeps running, the
    broker leaves anyway.

    A broker shows LEAVING before it asks the others, and counts on none that shows the same. So of
    two that decide at once, at least one knows of the other.
    """

    def __init__(
        self,
        settings: DepartureSettings,
        *,
        view: ClusterView,
        partitions: HostedPartitions,
        peer: Callable[[int, str], Peer],
    ) -> None:
        self._settings = settings
        self._view = view
        self._partitions = partitions
        self._peer = peer
        self.intent = Intent.RUNNING

    async def describe_intent(self, _sender: int, _payload: memoryview) -> bytes:
        """Handles `RequestKind.DESCRIBE_INTENT`."""
        return self.intent.value

    async def wait(self, skip_grace: asyncio.Event) -> None:
        """Waits until this broker may shut down.

        The wait ends as soon as one of these holds:

        - Its partitions keep their minimum ISR without it.
        - No other broker keeps running, so that waiting cannot help.
        - `max_wait_ms` has passed, or `skip_grace` is set.
        """
        self.intent = Intent.LEAVING
        # If no partition is endangered even with no broker staying, the others need not be asked.
        if (
            not self._settings.max_wait_ms
            or skip_grace.is_set()
            or not self._endangered(staying=())
        ):
            return
        saw_running_broker_s = time.monotonic()
        deadline_s = saw_running_broker_s + self._settings.max_wait_ms / 1000
        has_logged_wait = False
        while True:
            intents = await self._ask_others()
            staying = {
                broker_id
                for broker_id, intent in intents.items()
                if intent in (Intent.RUNNING, Intent.WAITING)
            }
            endangered = self._endangered(staying)
            if not endangered:
                return
            now_s = time.monotonic()
            if Intent.RUNNING in intents.values():
                saw_running_broker_s = now_s
            elif None not in intents.values() or now_s - saw_running_broker_s >= _SILENCE_S:
                # No broker says that it is running. One that does not answer (None) may be, and
                # counts as stopped only after `_SILENCE_S`.
                logger.info("no_other_broker_keeps_running")
                return
            if skip_grace.is_set() or now_s >= deadline_s:
                logger.warning("stopping_below_min_isr", **self._describe(endangered, staying))
                return
            if not has_logged_wait:
                has_logged_wait = True
                logger.warning(
                    "shutdown_waits_for_replicas",
                    max_wait_ms=self._settings.max_wait_ms,
                    remedy="bring those brokers back in sync, or repeat the signal to stop now",
                    **self._describe(endangered, staying),
                )
            self.intent = Intent.WAITING
            # Two brokers may each have waited because the other was leaving. After a random pause,
            # one of them asks first, finds the other WAITING, and may leave.
            with suppress(TimeoutError):
                await asyncio.wait_for(skip_grace.wait(), random.uniform(0, 2 * _PAUSE_S))
            self.intent = Intent.LEAVING

    def _endangered(self, staying: Collection[int]) -> list[Replica]:
        """Returns the partitions that would fall below their minimum ISR if only `staying` remained.

        Only partitions with this broker in their ISR count. A partition whose replication factor
        does not exceed its minimum ISR is left out, because no wait would help it.
        """
        return [
            replica
            for replica in self._partitions.replicas()
            if self._settings.node_id in replica.info.isr
            and replica.info.replication_factor > replica.min_isr
            and sum(member in staying for member in replica.info.isr) < replica.min_isr
        ]

    def _describe(self, endangered: list[Replica], staying: Collection[int]) -> dict[str, object]:
        """Returns log fields that name the endangered partitions and the brokers that they wait for."""
        # A replica is awaited if it is out of sync, or if its broker is not staying.
        awaited = {
            replica
            for partition in endangered
            for replica in partition.info.replicas
            if replica not in partition.info.isr or replica not in staying
        }
        return {
            "partitions": len(endangered),
            "examples": [
                str(partition.topic_id_partition) for partition in endangered[:_LOGGED_PARTITIONS]
            ],
            "awaited_brokers": sorted(awaited - {self._settings.node_id}),
        }

    async def _ask_others(self) -> dict[int, Intent | None]:
        """The intents of the live brokers that can hold replicas; None for one that does not answer."""
        others = [
            broker
            for broker in self._view.live_brokers(but=self._settings.node_id)
            if not broker.is_stateless
        ]
        intents = await asyncio.gather(*map(self._ask, others))
        return {broker.broker_id: intent for broker, intent in zip(others, intents, strict=True)}

    async def _ask(self, broker: BrokerInfo) -> Intent | None:
        peer = self._peer(broker.broker_id, "departure")
        try:
            async with asyncio.timeout(_ANSWER_S):
                return Intent(bytes(await peer.call(RequestKind.DESCRIBE_INTENT, b"")))
        except UnavailableError, TimeoutError:
            return None
