"""A disk fills up at each write of a broker's compaction, and under the rewrites of a manager."""

from collections import Counter
from functools import partial
from unittest import mock

from aquifer_broker.log.compaction.swap import STAGING_NAME
from aquifer_manager.app import parts

from simulation.machine import limits
from simulation.operations.registry import side_event
from simulation.operations.shortages import until_recovery
from simulation.plan import Plan

REFUSED_COMPACTION = "a full disk has refused a write of a compaction"
REFUSED_REWRITE = "a full disk has refused a manager's rewrite"
_WRITES = range(1, 13)


async def _fill_in_compaction(site, *, write, is_lasting):
    """Each broker's disk is full at a write, counted from the beginning of its next compaction.

    Args:
        is_lasting: Otherwise space is freed at once, so the compaction could go on.
    """
    counts = Counter()

    def is_full(name, path):
        is_staged = f"/{STAGING_NAME}/" in path
        counts[name] += is_staged or counts[name] > 0
        is_refused = counts[name] >= write if is_lasting else counts[name] == write
        site.reached[REFUSED_COMPACTION] += is_refused and is_staged
        return is_refused

    until_recovery(
        site, limits.refusers, {name: partial(is_full, name) for name in site.cluster.disks}
    )


@side_event
async def fill_scratch_disk(site):
    """The segments that the manager rewrites fit neither into its memory nor onto its disk."""
    cluster = site.cluster

    def is_full(path):
        # A scratch file has no name, and is opened by that of its directory.
        site.reached[REFUSED_REWRITE] += (is_scratch := path == str(cluster.folder("manager")))
        return is_scratch

    until_recovery(site, limits.refusers, {"manager": is_full})
    spilling = mock.patch.object(parts, "_SCRATCH_MEMORY_BYTES", 200)
    spilling.start()

    async def repair():
        spilling.stop()

    site.repairs.append(repair)


_KINDS = {"fill_disk": True, "fill_disk_briefly": False}
for _kind, _is_lasting in _KINDS.items():
    for _write in _WRITES:
        _run = partial(_fill_in_compaction, write=_write, is_lasting=_is_lasting)
        side_event(_run, f"{_kind}_at_compaction_write_{_write}")


def _plan(layout, states, events):
    """Before each event, the topics get new values and a tombstone. The hours that pass make their compaction due."""
    scripts = [(state, *("erase_key", None) * len(events)) for state in states]
    rounds = [each for name in events for each in ((), (name, "hours_pass"))]
    return Plan(layout=layout, scripts=scripts, events=rounds)


def plans(_chance):
    for kind in _KINDS:
        events = [f"{kind}_at_compaction_write_{write}" for write in _WRITES]
        yield _plan("disks", ["compacted_on_disks"] * 2, events)
    yield _plan("stateless", ["compacted", "compacted", "merged"], ["fill_scratch_disk"] * 2)
