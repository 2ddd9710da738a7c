"""Raises the cluster level once every process supports a higher one, and says who holds it back.

The cluster level decides which features the processes may use, so that releases can run side by
side. A `Member` is a process that *counts*: the level cannot rise above the one that it supports.

A process counts while it may come back as it is. That covers one that runs, one that is silent and
has no successor, and for a while one that was stopped, because an operator may be about to restart
it unchanged. Registered brokers, and those of Apache Kafka that have reported, count until they are
removed, as in Kafka.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

import structlog
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.health.roster import STOPPED, Replica
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments
from aquifer_core.upgrade.level import LATEST_LEVEL, check_level

logger = structlog.get_logger(__name__)

STOPPED_COUNTS_MS: Final = 600_000
_MAX_NAMES: Final = 5


class LevelStore(Protocol):
    """Keeps the cluster level."""

    async def level(self) -> int:
        """Returns the stored level."""

    async def brokers(self) -> Sequence[BrokerInfo]:
        """Returns the registered brokers, whether or not they run."""

    async def raise_level(self, level: int) -> int:
        """Raises the level unless a registered broker is below the new one, and returns the stored level."""


class Member(NamedTuple):
    """A process that counts, and the highest level that it supports.

    Attributes:
        absence: Empty if the process runs. Otherwise the command or the wait after which it stops
            counting.
    """

    name: str
    level: int
    absence: str = ""


class Plugins(Protocol):
    """Aquifer's plugins in the brokers of Apache Kafka."""

    def members(self) -> Iterable[Member]:
        """Returns the plugins as of the last reading of their reports."""

    async def refresh(self) -> None:
        """Reads the plugins' reports, which takes long in a large cluster."""


class LevelKeeper:
    """The cluster level, as one replica of the metadata service knows it.

    `level` is updated with every survey of the roster.
    """

    def __init__(self, store: LevelStore) -> None:
        self._store = store
        self.level = 0

    async def start(self) -> None:
        """Reads the level, and raises `InvalidConfigurationError` if this service is too old for it."""
        self.level = await self._store.level()
        check_level("this metadata service", LATEST_LEVEL, self.level)

    async def review(
        self, stored_level: int, replicas: Iterable[Replica], plugins: Plugins
    ) -> list[Member]:
        """Raises the level as far as all members allow, and returns the members below `LATEST_LEVEL`.

        Once the cluster is at `LATEST_LEVEL`, members that do not run are left out of the result. A
        `stored_level` of 0 means that the database has no cluster yet.
        """
        self.level = stored_level
        processes = list(_counted(replicas))
        if 0 < stored_level < LATEST_LEVEL:
            processes += map(_registered, await self._store.brokers())
            if _lowest([*processes, *plugins.members()]) > stored_level:
                # The level seems able to rise. Reading the plugins' reports is slow, so it is done
                # only here, where an old reading must not decide.
                await plugins.refresh()
            if (lowest := _lowest([*processes, *plugins.members()])) > stored_level:
                self.level = await self._store.raise_level(lowest)
                logger.info("cluster_level_changed", before=stored_level, level=self.level)
        # A name may occur twice, for a broker and for replicas on the loopbacks of several hosts.
        # The lowest level is sorted last, so it wins in the dict.
        members = sorted([*processes, *plugins.members()], key=lambda member: -member.level)
        behind = {member.name: member for member in members if member.level < LATEST_LEVEL}
        if self.level >= LATEST_LEVEL:
            return sorted(member for member in behind.values() if not member.absence)
        return sorted(behind.values())


def level_findings(level: int, behind: Sequence[Member]) -> Iterator[Finding]:
    """Yields the findings about the members in `behind`, which lack the latest level.

    Members that run below the cluster's `level` draw an error. The others that keep the level from
    rising draw a warning.
    """
    outdated = [member for member in behind if member.level < level and not member.absence]
    if outdated:
        yield FindingCode.PROCESS_OUTDATED.found(
            "cluster level",
            f"the cluster is at level {level}, which is too new for {_names(outdated)}",
            _remedy(outdated),
        )
    holding = [member for member in behind if member.level <= level and member not in outdated]
    if holding:
        yield FindingCode.LEVEL_HELD_BACK.found(
            "cluster level",
            f"the cluster stays at level {level} of {LATEST_LEVEL:d} because of {_names(holding)}",
            _remedy(holding),
        )


def _lowest(members: Iterable[Member]) -> int:
    return min([int(LATEST_LEVEL), *(member.level for member in members)])


def _registered(broker: BrokerInfo) -> Member:
    absence = "" if broker.alive else f"`aquifer brokers remove {broker.broker_id}`"
    return Member(f"broker {broker.broker_id}", broker.level, absence)


def _counted(replicas: Iterable[Replica]) -> Iterator[Member]:
    """Yields a member for each service replica that counts.

    A replica that is gone stops counting once it is replaced, or `STOPPED_COUNTS_MS` after it was
    stopped. A silent one counts until an operator runs `aquifer services forget`.
    """
    for replica in replicas:
        if not replica.is_gone:
            yield Member(replica.name, replica.level)
        elif replica.is_replaced:
            continue
        elif replica.state != STOPPED:
            forget = f"`aquifer services forget {shell_arguments(replica.address)}`"
            yield Member(replica.name, replica.level, forget)
        elif replica.reported_ago_ms < STOPPED_COUNTS_MS:
            left = as_duration(STOPPED_COUNTS_MS - replica.reported_ago_ms)
            yield Member(replica.name, replica.level, f"a wait of {left}")


def _names(members: Sequence[Member]) -> str:
    more = f" and {len(members) - _MAX_NAMES} more" if members[_MAX_NAMES:] else ""
    return ", ".join(member.name for member in members[:_MAX_NAMES]) + more


def _remedy(members: Sequence[Member]) -> str:
    upgrade = "upgrade each of them" if members[1:] else "upgrade it"
    if (gone := next((member for member in members if member.absence), None)) is None:
        return upgrade
    return f"{upgrade}. If {gone.name} is gone for good, it stops counting after {gone.absence}"
