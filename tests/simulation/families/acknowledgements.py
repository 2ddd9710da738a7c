"""The database is lost with every process, at the moment when an operation is acknowledged.

The rebuild must undo none.
"""

import asyncio
from functools import partial

from simulation import checks
from simulation.model import rules
from simulation.operations import events, records, settings, trash
from simulation.operations.registry import side_event
from simulation.plan import Plan, in_runs
from simulation.users.application import Application

_ROUNDS_PER_RUN = 8
_MIRROR_S = 2
_MARKERS_S = 30
_POLLS = 3


async def write(life):
    await life.write()
    return True


async def process_exactly_once(life):
    """Commits twice, because a group's first position is saved for a reason of its own."""
    life.application = Application(life.site.client, life.name)
    failures = [await life.application.poll(records.PATIENCE_S, max_records=1) for _ in range(2)]
    return not any(failures)


async def commit_transaction(life):
    return await records.end_transaction(life, commit=True)


async def abort_transaction(life):
    return await records.end_transaction(life, commit=False)


async def take_first_position(life):
    """A group that loses it starts again at the end of the log, if that is its policy."""
    is_taken = await records.delete_group(life) and await records.consume(life)
    life.claim(lambda: life.readers.offsets, "OffsetCommit")
    return is_taken


_CASES = {
    write: ("in_wal_files", "leader_based"),
    process_exactly_once: ("in_wal_files", "classic"),
    commit_transaction: ("in_wal_files", "classic"),
    abort_transaction: ("in_wal_files", "classic"),
    records.rewind_group: ("in_wal_files",),
    take_first_position: ("in_wal_files",),
    records.delete_group: ("in_wal_files",),
    records.delete_records: ("in_wal_files", "merged", "tiered", "leader_based"),
    settings.lengthen_retention: ("tiered",),
    settings.shorten_retention: ("tiered",),
    settings.enable_tiering: ("classic",),
    settings.disable_tiering: ("tiered",),
    settings.make_leader_based: ("classic",),
    settings.convert: ("classic",),
    settings.enable_compaction: ("in_wal_files",),
    settings.add_partition: ("in_wal_files", "classic"),
    trash.delete_topic: ("in_wal_files", "tiered", "classic"),
    trash.create_again: ("deleted_in_wal_files",),
    trash.restore: ("deleted_in_wal_files", "deleted_tiered"),
    trash.restore_segments: ("deleted_segments",),
    trash.empty_trash: ("deleted_in_wal_files", "deleted_tiered", "deleted_segments"),
}
_ALWAYS_SAVED = (
    (records.delete_records, "in_wal_files"),
    (records.delete_records, "tiered"),
    (settings.lengthen_retention, "tiered"),
    (trash.delete_topic, "in_wal_files"),
    (trash.restore, "deleted_in_wal_files"),
    (trash.empty_trash, "deleted_tiered"),
)
"""These must also outlast a database that was stated to be durable."""


def _event_name(operation, state):
    return f"lose_all_after_{operation.__name__}_in_{state}"


async def _lose_all_after(site, *, operation, state):
    """Takes a life in that state that has had no operation.

    What the operation has claimed must hold after the rebuild.
    """
    await site.operations_done()
    # With a durable database, the other lives' last writes are then mirrored too.
    await asyncio.sleep(_MIRROR_S)
    life = next(e for e in site.lives if e.history[0] == state and not e.circumstances)
    life.circumstances.add(f"the database was lost after {operation.__name__}")
    life.history.append(operation.__name__)
    assert await operation(life), f"{operation.__name__} is refused in {state}: {life.outcome}"
    site.cluster.kill(*site.cluster.names)
    claims = life.claims
    await events.rebuild(site, site.cluster.empty_database)
    life.claims = claims
    await _await_markers(life)
    if life.application:  # It repeats its results if its offsets were lost.
        failures = [await life.application.poll(records.PATIENCE_S) for _ in range(_POLLS)]
        assert not failures[-1], failures


async def _await_markers(life):
    """No transaction may hang, because the operator would decide it and so hide that its outcome was lost."""
    for _ in range(_MARKERS_S):
        await checks.verify(life)
        if all(each.end == each.high_watermark for each in life.log.reading):
            return
        await asyncio.sleep(1)
    life.report(rules.Problem(rules.RECORDS, "an acknowledged transaction hangs"))


for _operation, _states in _CASES.items():
    for _state in _states:
        _event = partial(_lose_all_after, operation=_operation, state=_state)
        side_event(_event, _event_name(_operation, _state))


def plans(_chance):
    cases = [(operation, state) for operation, states in _CASES.items() for state in states]
    for layout, tried in (("disks", cases), ("disks+durable", _ALWAYS_SAVED)):
        for some in in_runs(tried, _ROUNDS_PER_RUN):
            rounds = [(_event_name(*case),) for case in some]
            yield Plan(layout=layout, scripts=[(state,) for _, state in some], events=rounds)
