"""Collects the reports of processes, and decides which have fallen silent."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple, Protocol

from aquifer_core.bounds.stored import REPORTING_PROCESSES
from aquifer_core.health.roster import SILENT, Replica
from aquifer_core.ports import Clock

STORE_INTERVAL_S: Final = 5.0
SILENT_MS: Final = 12_000
"""A report comes every two seconds, and may wait five in another replica of this service."""
FORGOTTEN: Final = "forgotten"
_LATE_MS: Final = 8_000
_FAILED_OVER_MS: Final = 24_000


class Process(NamedTuple):
    """The stored report of a process, and the age of its first."""

    replica: Replica
    started_ago_ms: int


class Roster(NamedTuple):
    """The processes by id, the addresses of the coordinators that own a shard, whether the cluster
    has broker nodes, and its level.
    """

    processes: Mapping[int, Process]
    owners: Collection[str] = ()
    has_nodes: bool = True
    level: int = 0


class RosterStore(Protocol):
    """Shares the reports between the replicas of this service."""

    async def exchange(self, reports: Mapping[int, Replica]) -> Roster:
        """Stores reports, unless newer ones are stored or their process has stopped, and returns
        all. It takes one statement.
        """

    async def mark(self, process_ids: Sequence[int], state: str) -> None:
        """Marks processes as `SILENT` or `FORGOTTEN` until their next report, if the last is `SILENT_MS` old."""


class Attendance:
    """Keeps repeated reports in memory until the next `refresh`, so that they cost no statement."""

    def __init__(self, store: RosterStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._roster = Roster({})
        self._heard: dict[int, tuple[Replica, float]] = {}
        self._storing = asyncio.Lock()
        self._stored_s = self._listening_since_s = -inf

    async def report(self, process_id: int, replica: Replica) -> None:
        """Takes a report, and stores it at once if more than its load differs from the stored one."""
        stored = self._roster.processes.get(process_id)
        if stored is None:
            REPORTING_PROCESSES.check(len({process_id, *self._heard, *self._roster.processes}))
        self._heard[process_id] = replica, self._clock.monotonic_s()
        if (
            stored is None
            or stored.replica._replace(reported_ago_ms=0, load=replica.load) != replica
        ):
            async with self._storing:
                if process_id in self._heard:
                    await self._exchange()

    async def refresh(self) -> Roster:
        """Stores the reports, marks the silent processes and returns all. Call it every `STORE_INTERVAL_S`."""
        async with self._storing:
            await self._exchange()
            if overdue := self._overdue():
                await self._store.mark(overdue, SILENT)
                await self._exchange()
            return self._roster

    async def forget(self, address: str) -> list[str]:
        """Counts the silent replicas at an address as stopped, and returns their names."""
        names = {
            process_id: replica.name
            for process_id, (replica, _) in (await self.refresh()).processes.items()
            if (replica.address, replica.state) == (address, SILENT)
        }
        await self._store.mark(list(names), FORGOTTEN)
        return sorted(set(names.values()))

    async def _exchange(self) -> None:
        heard, now_s = dict(self._heard), self._clock.monotonic_s()
        reports = {
            process_id: replica._replace(reported_ago_ms=round(1000 * (now_s - heard_s)))
            for process_id, (replica, heard_s) in heard.items()
        }
        self._roster = await self._store.exchange(reports)
        self._heard = {key: last for key, last in self._heard.items() if last is not heard.get(key)}
        previous_s, self._stored_s = self._stored_s, self._clock.monotonic_s()
        if 1000 * (self._stored_s - previous_s) > _LATE_MS:
            self._listening_since_s = self._stored_s

    def _overdue(self) -> list[int]:
        """Lists the processes without a recent report, unless the fault may lie with this service or its database."""
        if 1000 * (self._stored_s - self._listening_since_s) < SILENT_MS:
            return []
        replicas = {key: process.replica for key, process in self._roster.processes.items()}
        # A metadata replica that fails takes the last reports with it, and their senders need time to find another.
        is_failing_over = any(
            replica.service == "metadata" and _LATE_MS < replica.reported_ago_ms < _FAILED_OVER_MS
            for replica in replicas.values()
        )
        return [
            process_id
            for process_id, replica in replicas.items()
            if not replica.is_gone and replica.reported_ago_ms > SILENT_MS
            if replica.service == "metadata" or not is_failing_over
        ]
