"""Joins processes to replicas, and decides which replica has taken the place of which."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from aquifer_core.health._roster import Replica

from aquifer_metadata.domain.roster.attendance import Process

_OVERLAP_MS: Final = 60_000
_ESTABLISHED_MS: Final = 600_000


def replicas_of(processes: Iterable[Process]) -> list[Replica]:
    """Returns the replicas by name. The processes of one host and address are one replica, and each new replica replaces at most one."""
    places = defaultdict(list)
    for process in processes:
        places[process.replica.name, process.replica.host, process.replica.address].append(process)
    joined = sorted(map(_joined, places.values()), key=lambda process: -process.started_ago_ms)
    vacant = [process for process in joined if process.replica.is_gone]
    vacant.sort(key=lambda process: process.replica.reported_ago_ms)
    replaced = set()
    for new in joined:
        if earlier := [old for old in vacant if _may_replace(new, old)]:
            old = max(earlier, key=lambda old: _likeness(new.replica, old.replica))
            vacant.remove(old)
            replaced.add(old.replica)
    return sorted(replica._replace(is_replaced=replica in replaced) for replica, _ in joined)


def _joined(processes: Sequence[Process]) -> Process:
    """Joins the workers and the successive runs at one address. A run that has not reported since the last start is over."""
    starts_ms = [process.started_ago_ms for process in processes]
    runs = sorted((run for run, _ in processes), key=lambda run: run.reported_ago_ms)
    current = [run for run in runs if run.reported_ago_ms <= min(starts_ms) and not run.is_gone]
    callees = tuple(sorted({callee for run in current for callee in run.unreachable}))
    return Process((current or runs)[0]._replace(unreachable=callees), max(starts_ms))


def _may_replace(new: Process, old: Process) -> bool:
    """Whether one replica began after another had ended, or shortly before the end of a much older one, as in a rollout."""
    older_ms = old.started_ago_ms - new.started_ago_ms
    overlap_ms = _OVERLAP_MS if older_ms > _ESTABLISHED_MS else 0
    is_later = older_ms > 0 and new.started_ago_ms <= old.replica.reported_ago_ms + overlap_ms
    return is_later and new.replica.service == old.replica.service


def _likeness(new: Replica, old: Replica) -> tuple[bool, ...]:
    return new.name == old.name, new.host == old.host, new.zone == old.zone
