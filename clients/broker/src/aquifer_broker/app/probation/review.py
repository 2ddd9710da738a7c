"""Compares this broker with the established ones, and tells the cluster the result.

An *offer* is one thing on which a listener's clients may rely, such as a SASL mechanism or a CA. A
broker is *established* once clients have used it, or it has matched established brokers. Its
*differences* are clauses that say which of their common offers or users it lacks. A broker that
differs is normally *held back*: it registers as withdrawn, so that it gets no work.
"""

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
        # `begin` sets the advertised endpoints, their offers and the lease.
        self._endpoints: Sequence[Endpoint] = ()
        self._offers = OwnOffers(security, ())
        self._lease: BrokerLease | None = None
        # The result of the last comparison of users, if any, and the monotonic time of the next.
        self._user_differences: Sequence[str] | None = None
        self._comparison_due_s = 0.0
        # Set once this broker is known to differ, or is allowed to take work.
        self._has_verdict = asyncio.Event()
        view.on_change(self._changed)

    async def begin(
        self, broker: BrokerInfo, bound: Collection[Endpoint], lease: BrokerLease
    ) -> None:
        """Makes the first judgement, from what needs no other broker's help.

        `bound` has the addresses on which the listeners are open. A listener that advertises such
        an address counts as reachable without a probe.
        """
        self._endpoints = [
            endpoint for endpoint in broker.endpoints if endpoint.listener != INTER_BROKER_ENDPOINT
        ]
        self._addresses.reached.update(
            endpoint.listener for endpoint in self._endpoints if endpoint in bound
        )
        self._offers, self._lease = OwnOffers(self._security, self._endpoints), lease
        await self._review()

    async def until_judged(self) -> None:
        """Waits briefly until it is decided whether this broker may take work.

        The comparison of users needs a registered broker, so a broker may register as withdrawn and
        be cleared only afterwards. This then also waits until the view shows that it has returned.
        """

        def view_shows_verdict() -> bool:
            own = self._view.brokers.get(self._node_id)
            return self._standing.is_held_back or own is None or not own.is_withdrawn

        if not self._has_verdict.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_verdict.wait(), _VERDICT_S)
            await self._view.wait_until(view_shows_verdict, _VERDICT_S)

    def takes(self, frame: memoryview, client: Client) -> bool:
        """Returns True if a request is this broker's probe of its own address, which must not be dispatched.

        It is called for every request, and also notes the first one from a real client.
        """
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
        """Judges this broker again unless it is established, and announces the result.

        An established broker only goes on probing those of its addresses that are not known to
        work.
        """
        standing = self._standing
        if standing.is_established:
            await self._addresses.check_now_and_then(self._endpoints)
        else:
            others = self._view.live_brokers(but=self._node_id)
            previous_differences = standing.differences
            differences = await self._differences(list(filter(offers.is_established, others)))
            standing.judge(others, differences, time.monotonic())
            if standing.differences and standing.differences != previous_differences:
                logger.warning("broker_differs", differences=standing.differences)
            elif previous_differences and not standing.differences:
                logger.info("broker_no_longer_differs")
            if standing.is_established:
                self.loop.wake()  # The next run probes the remaining addresses without delay.
        self._announce()

    def _announce(self) -> None:
        """Puts this broker's offers, differences and standing into its registration."""
        standing, lease = self._standing, self._lease
        assert lease is not None
        lease.announce(offers.OFFERS, self._offers.texts(self._addresses.reached))
        # A feature is a prefix and a value, so the empty value announces the bare prefix.
        lease.announce(offers.ESTABLISHED_FEATURE, [""] if standing.is_established else [])
        lease.announce(DIFFERS, map(_fitted, standing.differences[:_MAX_DIFFERENCES]))
        lease.set_withdrawn(standing.is_held_back, cause="probation")
        if standing.differences or not standing.is_held_back:
            self._has_verdict.set()

    async def _differences(self, established: Sequence[BrokerInfo]) -> Sequence[str] | None:
        """Returns a clause for each thing that all `established` brokers offer and this one lacks.

        If no offer is missing, the brokers' users are compared too. That needs this broker to be
        registered, and another broker to answer. Until then the result is None, for unknown.
        """
        required = offers.common_offers(established)
        must_be_reachable = {offer.listener for offer in required if offer.kind is Kind.REACHABLE}
        await self._addresses.check(
            [endpoint for endpoint in self._endpoints if endpoint.listener in must_be_reachable]
        )
        if missing := self._offers.missing(required, self._addresses.reached):
            return offers.lacks(missing)
        if not any(offer.kind is Kind.USERS for offer in required):
            return ()
        is_registered = self._view.broker_epoch >= 0
        if is_registered and time.monotonic() >= self._comparison_due_s:
            await self._compare_users(established)
        return self._user_differences

    async def _compare_users(self, established: Sequence[BrokerInfo]) -> None:
        """Asks a few established brokers which of their users this one lacks, and sets `_user_differences`.

        A user counts only if every broker that answers names it. If the only replies are refusals
        of this broker's login, that is the difference. If no broker has ever replied, this one
        serves without a verdict.
        """
        witnesses = random.sample(established, min(len(established), _WITNESSES))
        answers = await asyncio.gather(*(self._ask(broker.broker_id) for broker in witnesses))
        self._comparison_due_s = time.monotonic() + _COMPARISON_PAUSE_S
        # An answer is a set of the (listener, user) that this broker lacks, a refusal, or None.
        if lacking_per_witness := [answer for answer in answers if isinstance(answer, set)]:
            users_by_listener: dict[str, list[str]] = {}
            for listener, name in sorted(set.intersection(*lacking_per_witness)):
                users_by_listener.setdefault(listener, []).append(name)
            self._user_differences = [
                f"its listener {listener} lacks {_named(users)}, or has another password there"
                for listener, users in users_by_listener.items()
            ]
        elif refusals := [answer for answer in answers if isinstance(answer, str)]:
            self._user_differences = [f"the other brokers refuse its login ({min(refusals)})"]
        elif self._user_differences is None:
            self._standing.serve_unjudged()

    async def _ask(self, broker_id: int) -> set[tuple[str, str]] | str | None:
        """Compares users with one broker.

        Returns:
            The (listener, user) pairs that this broker lacks, a message if the other broker refuses
                this one's login, or None if there is no answer.
        """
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
    """Cuts and cleans a clause so that it can be a feature in the broker's registration."""
    encoded = clause.replace("\0", " ").encode(errors="replace")
    return encoded[:_MAX_DIFFERENCE_BYTES].decode(errors="ignore")
