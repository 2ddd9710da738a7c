"""Joins processes into service replicas, and decides which replica has replaced which.

A *replica* is an instance of a service at one host and address. Its processes are its workers and
its successive runs. A replica that is gone leaves a *vacancy*, which a newer replica of the same
service can fill. A *likeness* is a service with any subset of a replica's name, host and zone.

Times are ages: a larger `started_ago_ms` or `reported_ago_ms` lies further in the past.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import product
from typing import Final

from aquifer_core.health.roster import Load, Replica

from aquifer_metadata.domain.roster.attendance import Process

_Likeness = tuple[str | None, ...]

_OVERLAP_MS: Final = 60_000
_ESTABLISHED_MS: Final = 600_000


def replicas_of(processes: Iterable[Process]) -> list[Replica]:
    """Returns the replicas that the processes form, sorted by name, with `is_replaced` set.

    Processes with the same name, host and address are one replica. Each new replica replaces at
    most one replica that is gone.
    """
    processes_by_place = defaultdict(list)
    for process in processes:
        place = process.replica.name, process.replica.host, process.replica.address
        processes_by_place[place].append(process)
    oldest_first = sorted(
        map(_join_processes, processes_by_place.values()),
        key=lambda process: -process.started_ago_ms,
    )
    replaced = _replaced_replicas(oldest_first)
    return sorted(replica._replace(is_replaced=replica in replaced) for replica, _ in oldest_first)


def _replaced_replicas(oldest_first: Sequence[Process]) -> set[Replica]:
    """Returns the replicas that are gone and have a successor.

    The replicas take turns, from the oldest to the newest. At its turn, a replica fills at most one
    vacancy that `_may_replace` allows. It prefers a vacancy with its own name, then with its host,
    then in its zone. Among equally alike vacancies, it takes the one that was vacated last.
    """
    vacancies = [process for process in oldest_first if process.replica.is_gone]
    vacancies.sort(key=lambda process: process.replica.reported_ago_ms)
    # A `vacancy` is an index into `vacancies`, so the lowest was vacated last.
    opened_at_turn = defaultdict(list)
    for vacancy, old in enumerate(vacancies):
        # If a replica may fill the vacancy, so may all newer ones. So bisection finds the first.
        first_turn = bisect_left(oldest_first, True, key=partial(_may_replace, old=old))
        opened_at_turn[first_turn].append(vacancy)
    # Likeness -> a heap of the open vacancies that have this likeness.
    open_by_likeness = defaultdict[_Likeness, list[int]](list)
    filled = set[int]()
    for turn, new in enumerate(oldest_first):
        for vacancy in opened_at_turn[turn]:
            for likeness in _likenesses(vacancies[vacancy].replica):
                heappush(open_by_likeness[likeness], vacancy)
        for heap in map(open_by_likeness.get, _likenesses(new.replica)):  # Closest match first.
            # A vacancy is in several heaps. Drop those that were filled through another heap.
            while heap and heap[0] in filled:
                heappop(heap)
            if heap:
                filled.add(heappop(heap))
                break
    return {vacancies[vacancy].replica for vacancy in filled}


def _join_processes(processes: Sequence[Process]) -> Process:
    """Joins the workers and the successive runs at one address into one replica.

    A process is *current* if it is not gone, and has reported since the newest process started. The
    result is the newest report of a current process, with the lowest level, the highest load and
    the unreachable callees of all current ones. If none is current, the newest report of all is
    used. The replica is as old as its oldest process.
    """
    started_ago_ms = [process.started_ago_ms for process in processes]
    newest_started_ago_ms = min(started_ago_ms)
    newest_first = sorted((run for run, _ in processes), key=lambda run: run.reported_ago_ms)
    current = [
        run
        for run in newest_first
        if run.reported_ago_ms <= newest_started_ago_ms and not run.is_gone
    ]
    callees = tuple(sorted({callee for run in current for callee in run.unreachable}))
    deciding = current or newest_first[:1]
    level = min(run.level for run in deciding)
    load = max((run.load for run in current), default=Load())
    joined = deciding[0]._replace(unreachable=callees, level=level, load=load)
    return Process(joined, max(started_ago_ms))


def _may_replace(new: Process, old: Process) -> bool:
    """Returns whether `new` can be the successor of `old`.

    `new` must be the younger, and must have started after the last report of `old`. If `old` is
    much older, they may overlap by `_OVERLAP_MS`, as in a rollout.
    """
    older_ms = old.started_ago_ms - new.started_ago_ms
    overlap_ms = _OVERLAP_MS if older_ms > _ESTABLISHED_MS else 0
    return older_ms > 0 and new.started_ago_ms <= old.replica.reported_ago_ms + overlap_ms


def _likenesses(replica: Replica) -> Iterable[_Likeness]:
    """Returns what another replica of its service may share with this one, the closest match first."""
    return product(
        [replica.service], (replica.name, None), (replica.host, None), (replica.zone, None)
    )
