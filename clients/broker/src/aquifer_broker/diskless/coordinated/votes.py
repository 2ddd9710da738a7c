"""Tells the cluster which running coordinators this broker cannot reach.

A broker's *vote* against a coordinator is that coordinator's address, listed as unreachable in the
broker's registration.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

import structlog
from aquifer_client.journal.shard_clients import ShardClients
from aquifer_core.cluster_metadata.topology import MISSED_COORDINATOR
from aquifer_core.errors import AquiferError
from aquifer_core.journal.shards import MAX_SHARDS
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 0.5
# A coordinator that has died no longer counts as running after this long, so it gets no vote.
_SILENCE_S: Final = 3.0
_SECONDING_S: Final = 2.0
_HOLD_S: Final = 30.0


class CoordinatorVotes:
    """Probes all coordinators while this broker's calls fail or any broker has cast a vote.

    A broker votes against a coordinator only while it reaches another. The metadata service counts
    the votes. A vote outlasts the fault by `_HOLD_S`, so that no shard moves back to a coordinator
    whose network path comes and goes. A vote against a coordinator that answers again ends earlier
    in two cases: the coordinator owns a shard, or this broker has voted against every coordinator
    that answers.

    The creator of this object must enter `loop`.

    Attributes:
        announce: Set by the creator; puts the addresses into this broker's registration.
    """

    def __init__(self, clients: ShardClients, view: ClusterView, peers: Peers) -> None:
        """`peers` shows the votes to operators, since no channel to an unreachable coordinator stays open."""
        self.announce: Callable[[Collection[str]], None] = lambda _: None
        self.loop = SupervisedLoop(
            "coordinator votes", self._review, interval_s=_INTERVAL_S, backoff_max_s=1.0
        )
        self._clients = clients
        self._view = view
        self._peers = peers
        # This broker's votes: a coordinator's address -> when the vote against it expires.
        self._held_until_s: dict[str, float] = {}

    async def _review(self) -> None:
        """Probes the running coordinators, updates this broker's votes, and announces any change."""
        voted_against = set(self._held_until_s).union(
            *(broker.feature_values(MISSED_COORDINATOR) for broker in self._view.live_brokers())
        )
        if not (voted_against or any(map(self._clients.is_troubled, range(MAX_SHARDS)))):
            return  # No broker has a vote, and this broker's calls are neither failing nor overdue.
        shards = await self._clients.store.describe()
        # A running coordinator is listed as a candidate, or as unreachable if it was voted out.
        addresses = sorted({*shards.candidates, *shards.unreachable})
        answers = await asyncio.gather(
            *(self._answers(address, address in voted_against) for address in addresses)
        )
        reached = {address for address, answer in zip(addresses, answers, strict=True) if answer}
        now_s = asyncio.get_running_loop().time()
        votes = {address: end_s for address, end_s in self._held_until_s.items() if end_s > now_s}
        silent = set(addresses) - reached
        if reached and silent:
            # A dead coordinator gets no vote. It has left the list during the probes, so the list
            # is read again.
            shards = await self._clients.store.describe()
            silent &= {*shards.candidates, *shards.unreachable}
            votes |= dict.fromkeys(silent, now_s + _HOLD_S)
        owners = {shard.address for shard in shards.shards if shard.owner}
        # The votes against shard owners that answer end early. If all coordinators that answer have
        # a vote, those votes all end, so that this broker is left with a coordinator to use.
        has_voted_against_all_reached = reached <= votes.keys()
        cleared = reached if has_voted_against_all_reached else reached & owners
        for address in cleared:
            votes.pop(address, None)
        self._set_votes(votes, reached)

    def _set_votes(self, votes: dict[str, float], reached: set[str]) -> None:
        """Replaces this broker's votes, and tells operators and the cluster of the change.

        `reached` has the coordinators that have just answered. Operators do not see those as lost,
        even while a vote against them lasts.
        """
        for address in votes:
            self._peers.lost((self, address), "coordinator", address, "no answer")
        for address in reached | (self._held_until_s.keys() - votes.keys()):
            self._peers.forget((self, address))
        if votes.keys() != self._held_until_s.keys():
            logger.warning("unreachable_coordinators_changed", addresses=sorted(votes))
            self.announce(votes)
        self._held_until_s = votes

    async def _answers(self, address: str, has_vote: bool) -> bool:
        """Pings a coordinator repeatedly, and returns whether it answers in time.

        The time is shorter if some broker has already voted against the coordinator.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_SECONDING_S if has_vote else _SILENCE_S):
                while True:
                    with suppress(AquiferError):
                        await self._clients.ping(address, _SILENCE_S)
                        return True
                    await asyncio.sleep(_INTERVAL_S)
        return False
