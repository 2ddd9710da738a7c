"""A file whose upload was repeated exists under two names, and a rebuild must not take its batches twice."""

import pytest
from aquifer_admin.recovery.journal.wal_reader import in_order_of_arrival
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.journal.entries import Kind, Outcome, batch_of
from aquifer_core.journal.placeholder import coordinates_of
from fixtures.memory_recovery import MemoryRecovery
from fixtures.stored_journal import placed
from kio.schema.errors import ErrorCode


async def rebuilt_files(lost):
    outcome = await lost.rebuild()
    assert outcome.is_complete
    batches = [batch_of(entry) for entry in lost.database.entries() if entry[0] == Kind.BATCH]
    return [coordinates_of(batch).file for batch in batches]


def files_of(*placeholders):
    return [coordinates_of(placeholder).file for placeholder in placeholders]


@pytest.mark.parametrize("is_repeat_committed", [False, True])
async def test_the_name_that_was_not_committed_adds_nothing(is_repeat_committed):
    lost = MemoryRecovery()
    first = lost.bucket.upload()
    repeat = lost.bucket.repeat_upload(first)
    committed = repeat if is_repeat_committed else first
    lost.bucket.mirror(placed(committed, 0))
    assert await rebuilt_files(lost) == files_of(committed)


async def test_a_batch_that_the_mirror_lacks_is_appended_once_and_in_its_turn():
    lost = MemoryRecovery()
    lost.bucket.mirror(placed(mirrored := lost.bucket.upload(), 0))
    stalled, following = lost.bucket.upload(), lost.bucket.upload()
    lost.bucket.repeat_upload(stalled)
    assert await rebuilt_files(lost) == files_of(mirrored, stalled, following)


async def test_a_refused_batch_does_not_return_under_its_other_name():
    lost = MemoryRecovery()
    mirrored, refused = lost.bucket.upload(), lost.bucket.repeat_upload(lost.bucket.upload())
    code = ErrorCode.kafka_storage_error
    outcome = Outcome(coordinates_of(refused).encode(), code, -1, -1)
    lost.bucket.mirror(placed(mirrored, 0), outcome.encode())
    assert await rebuilt_files(lost) == files_of(mirrored)


async def test_a_repeat_does_not_count_as_later_than_the_files_that_follow_it():
    lost = MemoryRecovery()
    lost.database.is_compacted = True
    repeat = lost.bucket.repeat_upload(lost.bucket.upload(keys=[b"key"]))
    newer = lost.bucket.upload(keys=[b"key"])
    lost.bucket.mirror(placed(lost.bucket.upload(keys=[b"other"]), 0))
    lost.bucket.term += 1
    lost.bucket.mirror(placed(repeat, 1))
    assert (await rebuilt_files(lost))[1:] == files_of(repeat, newer)


@pytest.mark.parametrize("has_first_name", [False, True])
async def test_a_repeated_mirror_object_counts_once_and_with_the_term_of_its_rounds(has_first_name):
    lost = MemoryRecovery()
    displaced, later = lost.bucket.upload(), lost.bucket.upload()
    name = lost.bucket.mirror(placed(displaced, 0))
    lost.bucket.stored[name.repeat] = lost.bucket.stored[name]
    if not has_first_name:
        del lost.bucket.stored[name]
    lost.bucket.term += 1
    lost.bucket.mirror(placed(later, 0))
    assert await rebuilt_files(lost) == files_of(later, displaced)


async def test_a_second_rebuild_ignores_a_name_that_has_landed_since_the_first():
    lost = MemoryRecovery()
    lost.bucket.mirror(placed(mirrored := lost.bucket.upload(), 0))
    adopted = lost.bucket.upload()
    assert await rebuilt_files(lost) == files_of(mirrored, adopted)
    lost.bucket.repeat_upload(adopted)
    assert await rebuilt_files(lost) == files_of(mirrored, adopted)


def test_a_stalled_upload_that_lands_late_does_not_delay_the_files_after_it():
    stalled, following, other = WalFileId(1, 1, 1, 0), WalFileId(1, 1, 1, 1), WalFileId(1, 2, 1, 0)
    times_ms = {stalled.repeat: 1000, following: 1100, other: 2000, stalled: 15_000}
    files = [WalFile(id=name, size_bytes=1, created_ms=ms) for name, ms in times_ms.items()]
    ordered = [file.id for file in in_order_of_arrival(files)]
    assert ordered == [stalled.repeat, stalled, following, other]
