"""Rebuilds a lost leader epoch checkpoint from record batches and older entries."""

from collections.abc import Iterable

from aquifer_core.errors import CorruptRecordError
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry

from aquifer_broker.log.segments.batch_scan import next_batch
from aquifer_broker.log.segments.segment import LogSegment


def scan_leader_epochs(segments: Iterable[LogSegment]) -> LeaderEpochCache:
    """Reads the leader epochs from the batch headers of intact segments. Blocks.

    Raises:
        OSError: The disk failed.
    """
    epochs = LeaderEpochCache()
    latest = -1
    for segment in segments:
        position = 0
        try:
            while (location := next_batch(segment.log_file, position)) is not None:
                if location.leader_epoch > latest:
                    latest = location.leader_epoch
                    epochs.assign(latest, location.base_offset)
                position = location.end_position
        except CorruptRecordError:
            # Corruption inside a cleanly closed segment; a read will report it.
            pass
        # Few segments are read later, and those reopen their files.
        segment.log_file.close()
    return epochs


def add_older_entries(epochs: LeaderEpochCache, older: Iterable[LeaderEpochEntry]) -> bool:
    """Extends `epochs` backwards with entries from `older`, and returns whether `epochs` changed.

    Only entries that start before the first entry of `epochs` are taken. Such an entry may have
    the same epoch as that first entry, because local segments may begin in the middle of an epoch.
    Both arguments must be of the same lineage.
    """
    original_entries = epochs.entries
    first = epochs.earliest
    preceding = [
        entry
        for entry in older
        if first is None or (entry.epoch <= first.epoch and entry.start_offset < first.start_offset)
    ]
    epochs.clear()
    for entry in (*preceding, *original_entries):
        epochs.assign(entry.epoch, entry.start_offset)
    return epochs.entries != original_entries
