"""A batch that the mirror lacks may have been acknowledged, so a rebuild drops it only to protect a
later write of its key.
"""

import pytest
from aquifer_admin.commands.metadata import _report
from aquifer_core.journal.entries import Kind, Notice, batch_of
from aquifer_core.journal.placeholder import coordinates_of
from fixtures.memory_recovery import MemoryRecovery
from fixtures.stored_journal import marker, placed
from rich.console import Console

SAME, RESTARTED, OTHER = (1, 1), (1, 2), (2, 9)
A, B = b"a", b"b"


@pytest.fixture
def lost():
    made = MemoryRecovery()
    made.bucket.mirror(placed(made.bucket.upload(), 0))
    made.database.is_compacted = True
    return made


async def fate(lost, batch, **options):
    outcome = await lost.rebuild(**options)
    [log] = outcome.journal.partitions
    entries = [batch_of(each) for each in lost.database.entries() if each[0] == Kind.BATCH]
    offsets = [x.base_offset for x in entries if coordinates_of(x) == coordinates_of(batch)]
    assert outcome.is_complete == (not log.overwriting and not outcome.journal.damage)
    if not offsets:
        assert log.stale_files == [str(coordinates_of(batch).file)]
        return "left out"
    if any(offsets[0] in each for each in log.overwriting):
        return "overwrites"
    return "reported" if any(offsets[0] in each for each in log.overtaken) else "appended"


@pytest.mark.parametrize(
    ("takeover", "writer", "keys", "expected"),
    [
        (True, OTHER, [A], "left out"),
        (True, SAME, [A], "left out"),
        (False, RESTARTED, [A], "left out"),
        (False, RESTARTED, [A, B], "left out"),
        (True, OTHER, [A, B], "overwrites"),
        (True, OTHER, [B], "reported"),
        (True, SAME, [B], "reported"),
        (False, RESTARTED, [B], "reported"),
        (False, OTHER, [A], "appended"),
        (False, SAME, [A], "appended"),
    ],
)
async def test_only_a_later_write_of_its_keys_displaces_a_batch(
    lost, takeover, writer, keys, expected
):
    doubtful = lost.bucket.upload(keys=keys)
    lost.bucket.term += takeover
    lost.bucket.mirror(placed(lost.bucket.upload(writer, keys=[A]), 1))
    assert await fate(lost, doubtful) == expected


@pytest.mark.parametrize("writer", [SAME, RESTARTED, OTHER])
async def test_a_topic_that_is_not_compacted_loses_no_batch(lost, writer):
    lost.database.is_compacted = False
    doubtful = lost.bucket.upload(keys=[A])
    lost.bucket.term += 1
    lost.bucket.mirror(placed(lost.bucket.upload(writer, keys=[A]), 1))

    console = Console(width=250, record=True)
    console.print(_report(await lost.preview(), applied=False).body)
    assert "Stale batches appended" in console.export_text()
    assert await fate(lost, doubtful) == "reported"


@pytest.mark.parametrize(
    ("stored_ms", "stamped_ms", "epochs", "expected"),
    [
        (2000, 2000, 0, "left out"),
        (2000, 0, 1, "left out"),
        (2000, 0, 0, "appended"),
        (0, 2000, 1, "appended"),
    ],
)
async def test_a_broker_that_has_died_alone_is_recognised_by_two_clocks(
    lost, stored_ms, stamped_ms, epochs, expected
):
    bucket = lost.bucket
    doubtful = bucket.upload(keys=[A], time_ms=0)
    bucket.now_ms += stored_ms
    bucket.wal_epoch += epochs
    bucket.mirror(placed(bucket.upload(OTHER, keys=[A], time_ms=stamped_ms), 1))
    assert await fate(lost, doubtful) == expected


@pytest.mark.parametrize("reason", ["stored last", "it has reached the owner"])
async def test_a_batch_stays_if_its_broker_may_well_have_committed_it(lost, reason):
    bucket = lost.bucket
    doubtful, later = bucket.upload(keys=[A]), bucket.upload(OTHER, keys=[A])
    bucket.term += 1
    entries = [later]
    if reason == "stored last":
        bucket.mirror(placed(doubtful, 1))
        doubtful = bucket.upload((3, 3), keys=[A])
    else:
        entries.append(bucket.upload(keys=[B]))
    first = 1 + (reason == "stored last")
    bucket.mirror(*(placed(each, at) for at, each in enumerate(entries, first)))
    assert await fate(lost, doubtful) in ("appended", "reported")


@pytest.mark.parametrize("writer", [SAME, RESTARTED, OTHER])
@pytest.mark.parametrize(
    ("keys", "expected"), [([A], "left out"), ([A, B], "overwrites"), ([B], "reported")]
)
async def test_a_batch_of_a_missing_round_does_not_silently_undo_a_later_write(
    lost, writer, keys, expected
):
    bucket = lost.bucket
    acknowledged = bucket.upload(keys=keys, time_ms=0)
    bucket.order(placed(acknowledged, 1))
    bucket.now_ms += 10
    bucket.mirror(placed(bucket.upload(writer, keys=[A], time_ms=10), 1 + len(keys)))
    assert await fate(lost, acknowledged) == expected


@pytest.mark.parametrize(
    ("commit", "expected"), [(True, "left out"), (False, "appended"), (None, "appended")]
)
async def test_a_transaction_displaces_a_batch_only_if_it_is_committed(lost, commit, expected):
    doubtful = lost.bucket.upload(keys=[A])
    later = lost.bucket.upload(RESTARTED, keys=[A], producer=7, transactional=True)
    lost.bucket.mirror(placed(later, 1), *([] if commit is None else [marker(2, 7, commit=commit)]))
    assert await fate(lost, doubtful) == expected


@pytest.mark.parametrize(("commit", "expected"), [(True, "left out"), (False, "appended")])
async def test_a_transaction_also_counts_as_committed_by_a_notice(lost, commit, expected):
    doubtful = lost.bucket.upload(keys=[A])
    later = lost.bucket.upload(RESTARTED, keys=[A], producer=7, transactional=True)
    lost.bucket.mirror(placed(later, 1), Notice(2, 7, 0, 0, 0, commit).encode())
    assert await fate(lost, doubtful) == expected


async def test_a_batch_stays_if_its_producers_next_one_would_be_refused_without_it(lost):
    bucket = lost.bucket
    bucket.mirror(placed(bucket.upload(keys=[B], producer=7), 1))
    doubtful = bucket.upload(keys=[A], producer=7, sequence=1)
    bucket.term += 1
    bucket.mirror(placed(bucket.upload(OTHER, keys=[A]), 2))
    bucket.upload(keys=[B], producer=7, sequence=2)

    assert await fate(lost, doubtful) == "overwrites"
    assert len(lost.database.entries()) == 5


async def test_a_repeat_can_still_keep_a_batch_that_was_left_out(lost):
    doubtful = lost.bucket.upload(keys=[A])
    lost.bucket.mirror(placed(lost.bucket.upload(RESTARTED, keys=[A]), 1))
    assert await fate(lost, doubtful) == "left out"
    assert await fate(lost, doubtful, keep_stale=True) == "reported"
