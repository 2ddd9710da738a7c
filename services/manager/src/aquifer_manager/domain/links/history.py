"""Decides whether a link's source cluster still has the history of a copied partition (the copy).

It also decides where the source is known to have no batch.
"""

from aquifer_core.cluster_metadata.read_replica import SourceRange

from aquifer_manager.domain.links.configs import LinkedConfigs


def is_comparable(copy: SourceRange, source_start: int) -> bool:
    """Whether both sides have the copy's last offset."""
    return max(copy.start_offset, source_start) < copy.end_offset


def has_lost_end(copy: SourceRange) -> bool:
    """Whether the copy's last offset lies in a recorded gap."""
    last = copy.end_offset - 1
    return last >= copy.start_offset and any(last in gap.offsets for gap in copy.gaps)


def lost_offset(
    copy: SourceRange,
    source: range,
    leader_epoch: int,
    epoch_end: tuple[int, int] | None,
    *,
    had_diverged: bool,
) -> int | None:
    """Checks whether the source has lost records that the copy has, as after an unclean election.

    Returns None if it has not. Otherwise it returns an offset of the copy, and the loss begins at
    or before that offset.

    Args:
        source: The offsets of the source's log.
        leader_epoch: The present epoch of the source's leader.
        epoch_end: The source's answer to OffsetForLeaderEpoch for the copy's last epoch: its
            highest epoch up to that one, and that epoch's end offset (-1 if unknown). None if it
            was not asked.
        had_diverged: An earlier check has found a loss. That result stands if the source has since
            deleted the copy's last offset.
    """
    last_copied, has_records = copy.end_offset - 1, copy.start_offset < copy.end_offset
    if copy.last_epoch > leader_epoch:  # The source has gone back to an earlier leader epoch.
        return last_copied
    if had_diverged and has_records and not is_comparable(copy, source.start):
        return last_copied
    # The source and the copy may have the same records only below `shared_end`.
    source_epoch, source_epoch_end = epoch_end or (-1, -1)
    if source_epoch_end < 0:
        shared_end = source.stop
    elif source_epoch == copy.last_epoch:
        shared_end = source_epoch_end
    else:
        # The source lacks the copy's last epoch, so it has lost at least the last copied record.
        shared_end = min(source_epoch_end, last_copied)
    return shared_end if shared_end <= last_copied else None


def may_be_emptied(configs: LinkedConfigs) -> bool:
    """Whether fetches without a batch can mean that compaction has emptied the end of a log, and
    not that the source is slow.
    """
    return configs.reads_at_once and configs.tombstone_ms is not None


def is_emptied(offsets: range, newest_offset: int) -> bool:
    """Whether the source's time index agrees with fetches that have returned no batch for some offsets.

    Args:
        newest_offset: The offset of its record with the highest timestamp; -1 if it has no record.
    """
    return newest_offset not in offsets
