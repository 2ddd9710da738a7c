"""Compares this broker with the established ones, and tells the cluster the result."""

import asyncio
import random
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import (
    DIFFERS,
    INTER_BROKER_ENDPOINT,
    BrokerInfo,
    Endpoint,
)
from aquifer_core.errors import AquiferError
from aquifer_core.health import offers
from aquifer_core.health.offers import Kind
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.app.probation.own_address import OwnAddresses
from aquifer_broker.app.probation.own_offers import OwnOffers
from aquifer_broker.app.probation.standing import Standing
from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.peers.client import LoginRefusedError, Peer
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.security.components import Security

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 2.0
_COMPARISON_S: Final = 5.0
_COMPARISON_PAUSE_S: Final = 5.0
_VERDICT_S: Final = 3.0
_WITNESSES: Final = 3
_MAX_DIFFERENCES: Final = 5
_MAX_NAMED_USERS: Final = 3
_MAX_DIFFERENCE_BYTES: Final = 900
_METADATA: Final = ApiKey.METADATA.to_bytes(2, "big")


class Probation:
    """Keeps this broker withdrawn while its `Standing` holds it back.

    Call `begin` before the first registration, so that no work ever comes to a broker that differs. Then enter `loop`.
    """

    def __init__(
        self, node_id: int, view: ClusterView, security: Security, peer: Callable[[int, str], Peer]
    ) -> None:
        self.loop = SupervisedLoop("probation", self._review, interval_s=_INTERVAL_S)
        self._node_id = node_id
        self._view = view
        self._security = security
        self._peer = peer
        self._standing = Standing()
        self._addresses = OwnAddresses(security.tls)
        self._endpoints: Sequence[Endpoint] = ()
        self._offers = OwnOffers(security, ())
        self._lease: BrokerLease | None = None
        self._user_differences: Sequence[str] | None = None
        self._comparison_due_s = 0.0
        self._has_verdict = asyncio.Event()
        view.on_change(self._changed)

    async def begin(
        self, broker: BrokerInfo, bound: Collection[Endpoint], lease: BrokerLease
    ) -> None:
        """Judges what needs no other broker's help. `bound` has the addresses on which the listeners are open."""
        self._endpoints = [
            each for each in broker.endpoints if each.listener != INTER_BROKER_ENDPOINT
        ]
        self._addresses.reached.update(each.listener for each in self._endpoints if each in bound)
        self._offers, self._lease = OwnOffers(self._security, self._endpoints), lease
        await self._review()

    async def until_judged(self) -> None:
        """Waits briefly for the comparison of users, which needs the registration, and until the
        view shows the result.
        """

        def is_shown() -> bool:
            own = self._view.brokers.get(self._node_id)
            return self._standing.is_held_back or own is None or not own.is_withdrawn

        if not self._has_verdict.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_verdict.wait(), _VERDICT_S)
            await self._view.wait_until(is_shown, _VERDICT_S)

    def takes(self, frame: memoryview, client: Client) -> bool:
        """Sees each request. Returns True for this broker's own test of an address, which is not to be dispatched."""
        standing = self._standing
        # Every client asks for metadata, which brokers and health checks never do.
        if not standing.has_had_client and frame[:2] == _METADATA and client.is_authenticated:
            standing.has_had_client = True
            self.loop.wake()
        return self._addresses.recognises(frame, client.listener)

    def _changed(self, change: ClusterChange) -> None:
        if change.brokers_changed and not self._standing.is_established:
            self.loop.wake()

    async def _review(self) -> None:
        standing = self._standing
        if standing.is_established:
            await self._addresses.check_now_and_then(self._endpoints)
        else:
            others, before = self._view.live_brokers(but=self._node_id), standing.differences
            differences = await self._differences(list(filter(offers.is_established, others)))
            standing.judge(others, differences, time.monotonic())
            if standing.differences and standing.differences != before:
                logger.warning("broker_differs", differences=standing.differences)
            elif before and not standing.differences:
                logger.info("broker_no_longer_differs")
            if standing.is_established:
                self.loop.wake()
        self._announce()

    def _announce(self) -> None:
        standing, lease = self._standing, self._lease
        assert lease is not None
        lease.announce(offers.OFFERS, self._offers.texts(self._addresses.reached))
        lease.announce(offers.ESTABLISHED_FEATURE, [""] if standing.is_established else [])
        lease.announce(DIFFERS, map(_fitted, standing.differences[:_MAX_DIFFERENCES]))
        lease.set_withdrawn(standing.is_held_back, cause="probation")
        if standing.differences or not standing.is_held_back:
            self._has_verdict.set()

    async def _differences(self, established: Sequence[BrokerInfo]) -> Sequence[str] | None:
        required = offers.common_offers(established)
        reachable = {offer.listener for offer in required if offer.kind is Kind.REACHABLE}
        await self._addresses.check(
            [each for each in self._endpoints if each.listener in reachable]
        )
        if missing := self._offers.missing(required, self._addresses.reached):
            return offers.lacks(missing)
        if not any(offer.kind is Kind.USERS for offer in required):
            return ()
        if self._view.broker_epoch >= 0 and time.monotonic() >= self._comparison_due_s:
            await self._compare_users(established)
        return self._user_differences

    async def _compare_users(self, established: Sequence[BrokerInfo]) -> None:
        """Notes a clause for each listener that lacks a user whom the others have."""
        witnesses = random.sample(established, min(len(established), _WITNESSES))
        answers = await asyncio.gather(*(self._ask(broker.broker_id) for broker in witnesses))
        self._comparison_due_s = time.monotonic() + _COMPARISON_PAUSE_S
        if found := [answer for answer in answers if isinstance(answer, set)]:
            names: dict[str, list[str]] = {}
            for listener, name in sorted(set.intersection(*found)):
                names.setdefault(listener, []).append(name)
            self._user_differences = [
                f"its listener {listener} lacks {_named(users)}, or has another password there"
                for listener, users in names.items()
            ]
        elif refusals := [answer for answer in answers if isinstance(answer, str)]:
            self._user_differences = [f"the other brokers refuse its login ({min(refusals)})"]
        elif self._user_differences is None:
            self._standing.serve_unjudged()

    async def _ask(self, broker_id: int) -> set[tuple[str, str]] | str | None:
        """Returns the users that this broker lacks, the refusal of its own login, or None without an answer."""
        try:
            async with asyncio.timeout(_COMPARISON_S):
                return await self._security.comparison.lacking(self._peer(broker_id, "users"))
        except (AquiferError, TimeoutError) as error:
            if isinstance(error.__cause__, LoginRefusedError):
                return str(error.__cause__)
            logger.info("users_not_compared", broker_id=broker_id, error=str(error) or "timed out")
            return None


def _named(users: Sequence[str]) -> str:
    more = f" and {len(users) - _MAX_NAMED_USERS} more" if len(users) > _MAX_NAMED_USERS else ""
    listed = ", ".join(map(repr, users[:_MAX_NAMED_USERS]))
    return f"the {'user' if len(users) == 1 else 'users'} {listed}{more}"


def _fitted(clause: str) -> str:
    """Makes a clause fit a feature."""
    encoded = clause.replace("\0", " ").encode(errors="replace")
    return encoded[:_MAX_DIFFERENCE_BYTES].decode(errors="ignore")
