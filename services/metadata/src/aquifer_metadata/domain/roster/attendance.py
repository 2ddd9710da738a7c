"""Collects the reports of service processes, and decides which processes have fallen silent.

A `Replica` is a running instance of a service, not a partition's replica, and the same type serves
as a process's report. The roster is the stored list of those reports.
"""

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
    """The stored report of a process, and how long ago it first reported."""

    replica: Replica
    started_ago_ms: int


class Roster(NamedTuple):
    """The stored reports, with the facts about the cluster that are needed to judge them.

    Attributes:
        processes: The processes by id.
        owners: The addresses of the coordinators that own a shard.
        has_nodes: The cluster has broker nodes.
        level: The cluster level.
    """

    processes: Mapping[int, Process]
    owners: Collection[str] = ()
    has_nodes: bool = True
    level: int = 0


class RosterStore(Protocol):
    """Shares the reports between the replicas of this service."""

    async def exchange(self, reports: Mapping[int, Replica]) -> Roster:
        """Stores reports by process id, and returns the whole roster, in one statement.

        A report is skipped if a newer one is stored, or if its process has stopped.
        """

    async def mark(self, process_ids: Sequence[int], state: str) -> None:
        """Marks processes as `SILENT` or `FORGOTTEN` until they report again.

        A process is marked only if its last report is `SILENT_MS` old.
        """


class Attendance:
    """Keeps repeated reports in memory until the next `refresh`, so that they cost no statement."""

    def __init__(self, store: RosterStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._roster = Roster({})
        # By process id, the last report that is not stored yet, with the time of its arrival.
        self._unstored_reports: dict[int, tuple[Replica, float]] = {}
        self._storing = asyncio.Lock()
        # `_listening_since_s` is the time since which exchanges with the store have had no gap.
        self._last_exchange_s = self._listening_since_s = -inf

    async def report(self, process_id: int, replica: Replica) -> None:
        """Accepts a process's report.

        The report is stored at once if the process is new, or if more than its load has changed.
        Otherwise it waits in memory for the next `refresh`.
        """
        stored = self._roster.processes.get(process_id)
        if stored is None:
            # Raises if the new process would exceed the limit on the roster's size.
            REPORTING_PROCESSES.check(
                len({process_id, *self._unstored_reports, *self._roster.processes})
            )
        self._unstored_reports[process_id] = replica, self._clock.monotonic_s()
        is_new_or_changed = (
            stored is None
            or stored.replica._replace(reported_ago_ms=0, load=replica.load) != replica
        )
        if is_new_or_changed:
            async with self._storing:
                # Another exchange may have stored the report while this call waited for the lock.
                if process_id in self._unstored_reports:
                    await self._exchange()

    async def refresh(self) -> Roster:
        """Stores the waiting reports, marks the silent processes, and returns the roster.

        Call it every `STORE_INTERVAL_S`.
        """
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
        """Stores the waiting reports, and reads the whole roster back.

        If the previous exchange was more than `_LATE_MS` ago, reports may have been missed in
        between. `_listening_since_s` is then reset, so that no process counts as silent for a while.
        """
        sent, now_s = dict(self._unstored_reports), self._clock.monotonic_s()
        reports = {
            process_id: replica._replace(reported_ago_ms=round(1000 * (now_s - arrived_s)))
            for process_id, (replica, arrived_s) in sent.items()
        }
        self._roster = await self._store.exchange(reports)
        # Reports that arrived during the exchange wait for the next one.
        self._unstored_reports = {
            key: last for key, last in self._unstored_reports.items() if last is not sent.get(key)
        }
        previous_s, self._last_exchange_s = self._last_exchange_s, self._clock.monotonic_s()
        if 1000 * (self._last_exchange_s - previous_s) > _LATE_MS:
            self._listening_since_s = self._last_exchange_s

    def _overdue(self) -> list[int]:
        """Returns the ids of the processes that have not reported for `SILENT_MS`.

        Reports also go missing when this service or its database fails, and no other process should
        be blamed for that. So the list is empty until exchanges have had no gap for `SILENT_MS`.
        While a metadata replica may have just failed, only metadata replicas are listed.
        """
        if 1000 * (self._last_exchange_s - self._listening_since_s) < SILENT_MS:
            return []
        replicas = {key: process.replica for key, process in self._roster.processes.items()}
        # A metadata replica that fails loses the reports in its memory, and their senders need time
        # to find another replica.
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
