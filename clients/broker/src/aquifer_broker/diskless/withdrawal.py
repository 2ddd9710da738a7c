"""Withdraws a broker while it cannot use a dependency that other brokers can use.

A *withdrawn* broker keeps running, but other brokers take over its work. A *probe* tests a
dependency once. A *witness* is another broker that is asked to probe the same dependency.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import AquiferError
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.peers.silence import is_silence

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
_PROBE_S: Final = 2.0
_COMPARISONS: Final = 5
_COMPARISONS_WHILE_SLOW: Final = 6
_SLOW_FOR_S: Final = 60.0
_COMPARISON_PAUSE_S: Final = 0.25
_WITNESSES: Final = 3
# After this time and one more probe, a witness that has vanished has lost its lease.
_UNWITNESSED_S: Final = 7.0
_SUCCESSES_TO_RETURN: Final = 4
_WORKS: Final = b"works"


@dataclass(frozen=True, slots=True)
class Dependency:
    """Something that a broker needs, such as a service.

    Attributes:
        is_troubled: Whether the broker's own traffic suggests a probe. A healthy broker makes none.
        probe: Raises `AquiferError` unless the dependency works on this broker.
    """

    is_troubled: Callable[[], bool]
    probe: Callable[[], Awaitable[object]]


class Withdrawal:
    """Decides when this broker withdraws and when it returns.

    A broker withdraws only if its own probe fails both before and after a witness's probe succeeds.
    That sequence is one *comparison*. So neither an outage that affects all brokers nor its end
    moves any work. A witness that keeps its lease but stays silent counts as a success, because the
    network is then cut between the two brokers. While a dependency is slow for the witnesses too,
    probes fail by chance, so more comparisons must agree.

    The creator of this object must enter `loop`.

    Attributes:
        announce: Set by the creator; tells the cluster whether this broker has withdrawn.
    """

    def __init__(
        self,
        dependencies: Mapping[str, Dependency],
        *,
        node_id: int,
        view: ClusterView,
        peer: Callable[[int, str], Peer],
        on_draining: Callable[[str], None],
    ) -> None:
        """The keys of `dependencies` are the names by which brokers ask each other for probes.

        `on_draining` is called with the cause of the withdrawal once clients are told to go
        elsewhere.
        """
        self.announce: Callable[[bool], None] = lambda _: None
        self.loop = SupervisedLoop("withdrawal", self._review, interval_s=_INTERVAL_S)
        self._dependencies = dependencies
        self._node_id = node_id
        self._view = view
        self._peer = peer
        # While withdrawn: the failing dependency, its error, and its successful probes in a row.
        self._failing: str | None = None
        self._cause = ""
        self._successes = 0
        # A dependency's name -> until when it counts as slow for the witnesses too.
        self._slow_until_s: dict[str, float] = {}

        def on_change(_: object) -> None:
            if self._failing is not None and view.is_draining:
                on_draining(self._cause)

        view.on_change(on_change)

    async def probe_for(self, _sender: int, payload: memoryview) -> bytes:
        """Handles `RequestKind.PROBE_NEED`."""
        dependency = self._dependencies.get(str(payload, "ascii", "replace"))
        return b"" if dependency is None or await _probe_error(dependency) else _WORKS

    async def _review(self) -> None:
        """Withdraws if a dependency fails only here; if already withdrawn, tries to return."""
        if self._failing is not None:
            await self._try_to_return(self._failing)
            return
        for name, dependency in self._dependencies.items():
            if dependency.is_troubled() and (failure := await self._failure_only_here(name)):
                logger.error("broker_withdrawn", needs=name, error=failure)
                self._failing, self._successes = name, 0
                self._cause = f"broker {self._node_id} cannot use its {name}: {failure}"
                self.announce(True)
                return

    async def _try_to_return(self, name: str) -> None:
        self._successes = 0 if await _probe_error(self._dependencies[name]) else self._successes + 1
        if self._successes == _SUCCESSES_TO_RETURN:
            logger.info("broker_returned", needs=name)
            self._failing = None
            self.announce(False)

    async def _failure_only_here(self, name: str) -> str | None:
        """Returns a dependency's error if it keeps failing here while it works elsewhere.

        Returns None as soon as a probe succeeds here, the witnesses fail too, or no other broker
        could take over.
        """
        dependency = self._dependencies[name]
        now_s = asyncio.get_running_loop().time
        began_s, comparisons = now_s(), 0
        while self._others() and (failure := await _probe_error(dependency)):
            # One comparison is enough once the failure has lasted for a while. Probes that fail at
            # once need several comparisons, to outlast a reconnection's backoff of up to 1.2 s.
            needed_comparisons = 1 if now_s() - began_s >= 2 * _PROBE_S else _COMPARISONS
            if now_s() < self._slow_until_s.get(name, 0.0):
                needed_comparisons = _COMPARISONS_WHILE_SLOW
            if comparisons >= needed_comparisons:
                return failure if self._others() else None
            works_elsewhere = await self._works_elsewhere(name)
            if works_elsewhere is False:
                break
            # None means that a witness was silent. That counts as a success only after
            # `_UNWITNESSED_S`, by when a dead witness would have lost its lease.
            if works_elsewhere or now_s() - began_s >= _UNWITNESSED_S:
                comparisons += 1
            await asyncio.sleep(_COMPARISON_PAUSE_S)
        return None

    def _others(self) -> list[BrokerInfo]:
        others = self._view.live_brokers(but=self._node_id)
        return [broker for broker in others if not broker.is_withdrawn]

    async def _works_elsewhere(self, name: str) -> bool | None:
        """Asks a few witnesses, and returns True if the dependency works for any of them.

        Otherwise it returns None if some witness was silent, and False if all reported a failure.
        """
        others = self._others()
        witnesses = random.sample(others, min(len(others), _WITNESSES))
        answers = await asyncio.gather(*(self._ask(broker.broker_id, name) for broker in witnesses))
        if any(answers):
            return True
        return None if None in answers else False

    async def _ask(self, broker_id: int, name: str) -> bool | None:
        """Returns whether a witness's probe of a dependency succeeds; None if the witness is silent.

        A success that takes long marks the dependency as slow for `_SLOW_FOR_S`.
        """
        now_s = asyncio.get_running_loop().time
        asked_s = now_s()
        try:
            async with asyncio.timeout(_PROBE_S + 1):
                peer = self._peer(broker_id, "withdrawal")
                works = bytes(await peer.call(RequestKind.PROBE_NEED, name.encode())) == _WORKS
        except (AquiferError, TimeoutError) as error:
            return None if is_silence(error) else False
        if works and now_s() - asked_s > _PROBE_S / 2:
            self._slow_until_s[name] = now_s() + _SLOW_FOR_S
        return works


async def _probe_error(dependency: Dependency) -> str | None:
    try:
        async with asyncio.timeout(_PROBE_S):
            await dependency.probe()
    except (AquiferError, TimeoutError) as error:
        return str(error) or "timed out"
    return None
