"""Commits the registrations and departures of brokers in groups.

The homes (leaders) of coordinated partitions are rebalanced once for each group. Rebalancing them
for each of 30 brokers that start together would rewrite every partition about nine times.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Any, Final

from aquifer_core.cluster_metadata.topology import (
    DIFFERS,
    MISSED_BROKER,
    MISSED_COORDINATOR,
    BrokerInfo,
)
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.errors import UnavailableError
from aquifer_core.health.offers import ESTABLISHED_FEATURE, OFFERS
from aquifer_core.runtime.gathered import RequestBatcher
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers
from aquifer_metadata.adapters.postgres.cluster.updates.home_moves import move_homes
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database

_INFORMATIONAL_FEATURES: Final = (
    MISSED_COORDINATOR,
    MISSED_BROKER,
    OFFERS,
    DIFFERS,
    ESTABLISHED_FEATURE,
)
_MAX_GROUP: Final = 64


@dataclass(slots=True)
class _Change:
    work: Callable[[ClusterTransaction], Awaitable[Any]]
    conclude: Callable[[AsyncConnection, Any], Awaitable[None]] | None
    has_lock: bool = False


class MembershipChanges:
    """Runs changes of brokers. Callers queue without a connection, and each change gets a version of its own.

    Once it has the cluster's lock, a change is completed even if its caller leaves. Otherwise a
    cluster that is too large for the caller's deadline could never get a broker.
    """

    def __init__(self, database: Database, signal: ChangeSignal) -> None:
        self._database = database
        self._signal = signal
        self._running: dict[str, asyncio.Task[Any]] = {}
        self._batcher: RequestBatcher[_Change, Any] = RequestBatcher(
            self._commit, most_together=_MAX_GROUP, is_of_one=_may_be_caused_by_one_change
        )

    async def run[T](
        self,
        name: str,
        work: Callable[[ClusterTransaction], Awaitable[T]],
        conclude: Callable[[AsyncConnection, T], Awaitable[None]] | None = None,
    ) -> T:
        """Runs `work` in the next group's transaction, and returns its result.

        `work` must neither move homes nor finish the transaction. If the caller is cancelled before
        the group has the cluster's lock, the change is cancelled too.

        Args:
            name: Identifies the change for `wait_for`.
            conclude: Runs with the result of `work` after the homes have moved, just before the
                commit.
        """
        change = _Change(work, conclude)
        running = self._running[name] = self._database.detach(self._batcher.answer(change))
        running.add_done_callback(lambda _: self._running.pop(name, None))
        try:
            result: T = await shielded(running)
        finally:
            if not change.has_lock:
                running.cancel()
        return result

    async def wait_for(self, name: str) -> None:
        """Waits until an earlier change of this name has ended, if there is one."""
        if (earlier := self._running.get(name)) is not None:
            await asyncio.wait([earlier])

    async def _commit(self, group: Sequence[_Change]) -> list[Any]:
        """Runs a group of changes in one transaction, moves the homes once, and returns the results."""

        async def transaction(connection: AsyncConnection) -> list[Any]:
            changes = await change_log.begin(connection)
            results: list[Any] = []
            for change in group:
                change.has_lock = True  # From here on, `run` does not cancel the change.
            before, first_version = await load_brokers(connection), changes.version
            for change in group:
                if results:  # each change after the first begins a new cluster version
                    await changes.finish()
                    changes = await change_log.begin(connection)
                results.append(await change.work(changes))
            after = await load_brokers(connection)
            if may_move_partitions(before, after):
                # A broker's epoch is the cluster version of its registration, so these brokers
                # have registered in this group.
                registered = {
                    broker.broker_id for broker in after if broker.broker_epoch > first_version
                }
                await move_homes(changes, registered=registered, brokers_before=before)
            await changes.finish()
            for change, result in zip(group, results, strict=True):
                if change.conclude is not None:
                    await change.conclude(connection, result)
            return results

        results = await self._database.write(transaction)
        self._signal.changed(CLUSTER)
        return results


def may_move_partitions(before: Sequence[BrokerInfo], after: Sequence[BrokerInfo]) -> bool:
    """Whether the brokers have changed in a way that may move partitions.

    Changes of `_INFORMATIONAL_FEATURES`, such as which peers a broker cannot reach or what it
    offers, do not count. They must not wait for a pass over all partitions.
    """
    old = [_without_informational_features(broker) for broker in before]
    new = [_without_informational_features(broker) for broker in after]
    return old != new


def _without_informational_features(broker: BrokerInfo) -> BrokerInfo:
    # `with_feature_values` without values removes the features with that prefix.
    return reduce(BrokerInfo.with_feature_values, _INFORMATIONAL_FEATURES, broker)


def _may_be_caused_by_one_change(error: Exception) -> bool:
    """Whether to split a failed group, because one change may have caused the error.

    Anything but an outage may be caused by one broker, which would retry and fail the others again.
    """
    return not isinstance(error, UnavailableError)
