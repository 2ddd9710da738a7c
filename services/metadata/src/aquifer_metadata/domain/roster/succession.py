"""Joins processes to replicas, and decides which replica has taken the place of which."""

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
    """Returns the replicas by name.

    The processes of one host and address are one replica, and each new replica replaces at most
    one.
    """
    places = defaultdict(list)
    for process in processes:
        places[process.replica.name, process.replica.host, process.replica.address].append(process)
    joined = sorted(map(_joined, places.values()), key=lambda process: -process.started_ago_ms)
    replaced = _replaced(joined)
    return sorted(replica._replace(is_replaced=replica in replaced) for replica, _ in joined)


def _replaced(joined: Sequence[Process]) -> set[Replica]:
    """Returns the replicas that have a successor.

    From the oldest on, each takes the most alike place, and of those the last vacated.
    """
    vacant = [process for process in joined if process.replica.is_gone]
    vacant.sort(key=lambda process: process.replica.reported_ago_ms)
    opening = defaultdict(list)
    for rank, old in enumerate(vacant):
        opening[bisect_left(joined, True, key=partial(_may_replace, old=old))].append(rank)
    heaps, taken = defaultdict[_Likeness, list[int]](list), set[int]()
    for turn, new in enumerate(joined):
        for rank in opening[turn]:
            for likeness in _likenesses(vacant[rank].replica):
                heappush(heaps[likeness], rank)
        for heap in map(heaps.get, _likenesses(new.replica)):
            while heap and heap[0] in taken:
                heappop(heap)
            if heap:
                taken.add(heappop(heap))
                break
    return {vacant[rank].replica for rank in taken}


def _joined(processes: Sequence[Process]) -> Process:
    """Joins the workers and the successive runs at one address.

    A run that has not reported since the last start is over.
    """
    starts_ms = [process.started_ago_ms for process in processes]
    runs = sorted((run for run, _ in processes), key=lambda run: run.reported_ago_ms)
    current = [run for run in runs if run.reported_ago_ms <= min(starts_ms) and not run.is_gone]
    callees = tuple(sorted({callee for run in current for callee in run.unreachable}))
    level = min(run.level for run in current or runs[:1])
    load = max((run.load for run in current), default=Load())
    joined = (current or runs)[0]._replace(unreachable=callees, level=level, load=load)
    return Process(joined, max(starts_ms))


def _may_replace(new: Process, old: Process) -> bool:
    """Whether one replica began after another had ended, or shortly before the end of a much older
    one, as in a rollout.
    """
    older_ms = old.started_ago_ms - new.started_ago_ms
    overlap_ms = _OVERLAP_MS if older_ms > _ESTABLISHED_MS else 0
    return older_ms > 0 and new.started_ago_ms <= old.replica.reported_ago_ms + overlap_ms


def _likenesses(replica: Replica) -> Iterable[_Likeness]:
    """Returns what another replica of its service may share with this one, the closest match first."""
    return product(
        [replica.service], (replica.name, None), (replica.host, None), (replica.zone, None)
    )
