"""What a read replica knows of a partition at its source, and what follows for a consumer's
position.

An offset beyond the tiered end may exist at the source or not. Only a log end that was measured
after the consumer came with that offset can tell, so the consumer waits until there is one. The age
of a report, or an outage, therefore never resets it.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry

Positions = dict[object, Any]
"""What one connection has asked of a read replica's partitions. It outlives their topics, as a
consumer's position does.
"""

_RECENT_S: Final = 300.0


class MeasuredEnd(NamedTuple):
    """The log end of the source's leader. It was measured at `at_s` of this broker's monotonic clock, or later."""

    leader_epoch: int
    offset: int
    at_s: float


@dataclass(slots=True, kw_only=True)
class _Position:
    """A connection's last fetch of a partition.

    Attributes:
        since_s: When it first came with `offset`.
        tiered: The source's range at that fetch. The response has taken the consumer no further than its end.
        was_beyond: `offset` was beyond the tiered end, and no log end has confirmed it.
    """

    topic_id: KafkaUuid
    offset: int
    since_s: float
    fetched_s: float
    tiered: SourceRange
    was_beyond: bool


class SourceLog:
    """The source's log of one partition: its tiered range, its lineage and its last measured end.

    Attributes:
        on_doubt: Asks the owner for a new log end.
    """

    def __init__(self, where: TopicIdPartition, now_s: Callable[[], float]) -> None:
        """Creates a log of which nothing is known."""
        self.on_doubt: Callable[[], None] = lambda: None
        self._where = where
        self._now_s = now_s
        self._tiered = SourceRange(0, 0, is_known=False)
        self._lineage = LeaderEpochCache()
        self._end: MeasuredEnd | None = None
        self._doubted_s = -inf

    @property
    def is_known(self) -> bool:
        """Whether the source can describe the partition."""
        return self._tiered.is_known

    @property
    def newest_epoch(self) -> int:
        """The last epoch of the lineage, tiered or not."""
        return max([0, self._tiered.last_epoch, *(epoch for epoch, _ in self._tiered.later_epochs)])

    @property
    def needs_end(self) -> bool:
        """Whether a consumer waits for a verdict that the last measured end cannot give."""
        end = self._current_end
        return end is None or end.at_s <= self._doubted_s

    def follow(self, tiered: SourceRange, lineage: Sequence[LeaderEpochEntry]) -> None:
        """Takes the source's range, and the lineage of the tiered records."""
        later = (LeaderEpochEntry(*entry) for entry in tiered.later_epochs)
        self._tiered, self._lineage = tiered, LeaderEpochCache([*lineage, *later])

    def forget(self) -> None:
        """Makes the partition unknown until the next `follow`."""
        self._tiered, self._end = self._tiered._replace(is_known=False), None

    def measured(self, end: MeasuredEnd) -> None:
        """Takes a log end, unless it is older than the last one, or that of a replaced leader."""
        last = self._end
        if last is None or (end.leader_epoch, end.at_s) > (last.leader_epoch, last.at_s):
            self._end = end

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Answers as the source's leader would.

        The newest epoch has no end here, so a position in it is left to `is_lost`.
        """
        latest = self._lineage.latest
        if epoch >= (latest.epoch if latest else 0):
            return epoch, LONG_MAX
        return self._lineage.end_offset_for(epoch, LONG_MAX)

    def checked_epoch_end(self, positions: Positions, epoch: int) -> tuple[int, int] | None:
        """Answers a consumer that checks its position for truncation.

        Returns None while it is unknown whether the source has its epoch.
        """
        key = (*self._key, "epoch")
        position = positions.get(self._key)
        if position and position.topic_id != self._where.topic_id:
            # The epochs of a deleted topic mean nothing in this one. The next fetch shows whether
            # it still has that position.
            return epoch, LONG_MAX
        end = self._current_end
        known = max(self._tiered.leader_epoch, self.newest_epoch, end.leader_epoch if end else -1)
        if epoch <= known or self._tiered.leader_epoch < 0:
            positions.pop(key, None)
            return self.end_offset_for_epoch(epoch)
        asked_epoch, since_s = positions.pop(key, (-1, 0.0))
        if asked_epoch != epoch:
            since_s = self._now_s()
        if end is not None and end.at_s > since_s:
            return -1, -1
        positions[key] = epoch, since_s
        self._doubt(since_s)
        return None

    def is_lost(self, positions: Positions, offset: int) -> bool:
        """Whether the source has, or would have, told this consumer that its offset is out of
        range. It holds until `was_reset`.
        """
        now_s, before = self._now_s(), positions.get(self._key)
        if before is not None and self._was_replaced(before, offset, now_s):
            return True
        is_same = before and (before.topic_id, before.offset) == (self._where.topic_id, offset)
        since_s = before.since_s if before and is_same else now_s
        is_beyond, end = offset > self._tiered.end_offset, self._current_end
        if end is not None and offset <= end.offset:
            is_beyond = False
        elif end is not None and end.at_s > since_s and before and before.was_beyond:
            return True
        elif is_beyond:
            self._doubt(since_s)
        positions[self._key] = _Position(
            topic_id=self._where.topic_id,
            offset=offset,
            since_s=since_s,
            fetched_s=now_s,
            tiered=self._tiered,
            was_beyond=is_beyond,
        )
        return False

    def was_reset(self, positions: Positions) -> None:
        """Forgets a lost position once its consumer is told.

        If the consumer comes with that offset again, it has chosen it anew.
        """
        positions.pop(self._key, None)

    @property
    def _key(self) -> tuple[str, int]:
        return self._where.topic, self._where.partition

    @property
    def _current_end(self) -> MeasuredEnd | None:
        end = self._end
        return end if end is not None and end.leader_epoch >= self._tiered.leader_epoch else None

    def _doubt(self, since_s: float) -> None:
        self._doubted_s = max(self._doubted_s, since_s)
        self.on_doubt()

    def _was_replaced(self, before: _Position, offset: int, now_s: float) -> bool:
        """Whether an offset continues from records that are gone, with their topic or in an unclean
        election.

        At the source the consumer would have found the log shorter. By the time that a read replica
        knows, it may have grown again.
        """
        reached = before.tiered.end_offset if now_s - before.fetched_s < _RECENT_S else 0
        if not before.offset <= offset <= max(before.offset, reached):
            return False
        if before.topic_id != self._where.topic_id:
            return offset > self._tiered.start_offset
        if before.tiered is self._tiered:
            return False
        # Only then is the epoch of the record before the offset known.
        follows_tiered = before.tiered.start_offset < offset <= before.tiered.end_offset
        return follows_tiered and any(
            entry.epoch > before.tiered.last_epoch and entry.start_offset < offset
            for entry in self._lineage.entries
        )
