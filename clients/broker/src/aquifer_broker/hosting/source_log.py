"""What a read replica knows of a partition at its source, and whether a consumer's position is valid.

The *source* is the cluster whose tiered records the read replica serves. An offset beyond the
tiered end may or may not exist at the source. Only a log end that was measured after the consumer
first came with that offset can tell, so the consumer waits until there is such a measurement. An
outdated measurement or an outage therefore never resets a consumer.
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
        since_s: When the connection first fetched from `offset`.
        tiered: The source's tiered range at the last fetch. The response has taken the consumer no
            further than the end of that range.
        was_beyond: `offset` was beyond the tiered end, and no measured log end has confirmed it.
    """

    topic_id: KafkaUuid
    offset: int
    since_s: float
    fetched_s: float
    tiered: SourceRange
    was_beyond: bool


class SourceLog:
    """The source's log of one partition: its tiered range, its lineage and its last measured end.

    Methods that take `positions` get the state of one client connection. It has a `_Position` under
    `_key`, and any unanswered epoch check, with its time, under `(*_key, "epoch")`.

    Attributes:
        on_doubt: Asks the owner to measure the source's log end again.
    """

    def __init__(self, where: TopicIdPartition, now_s: Callable[[], float]) -> None:
        """Creates a log of which nothing is known."""
        self.on_doubt: Callable[[], None] = lambda: None
        self._partition = where
        self._now_s = now_s
        self._tiered = SourceRange(0, 0, is_known=False)
        self._lineage = LeaderEpochCache()
        # The last measurement of the source's log end.
        self._end: MeasuredEnd | None = None
        # A consumer waits for a measurement that is made after this time.
        self._needs_end_after_s = -inf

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
        """Whether the source's log end must be measured again to judge a consumer's position."""
        end = self._current_end
        return end is None or end.at_s <= self._needs_end_after_s

    def follow(self, tiered: SourceRange, lineage: Sequence[LeaderEpochEntry]) -> None:
        """Stores the source's tiered range, and the lineage of the tiered records and later epochs."""
        later = (LeaderEpochEntry(*entry) for entry in tiered.later_epochs)
        self._tiered, self._lineage = tiered, LeaderEpochCache([*lineage, *later])

    def forget(self) -> None:
        """Makes the partition unknown until the next `follow`."""
        self._tiered, self._end = self._tiered._replace(is_known=False), None

    def measured(self, end: MeasuredEnd) -> None:
        """Stores a measured log end, unless the stored one is more recent or from a later leader."""
        last = self._end
        if last is None or (end.leader_epoch, end.at_s) > (last.leader_epoch, last.at_s):
            self._end = end

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Returns the epoch and end offset with which the source's leader would answer.

        The newest epoch gets `LONG_MAX` as its end, so `is_lost` judges a position in that epoch.
        """
        latest = self._lineage.latest
        if epoch >= (latest.epoch if latest else 0):
            return epoch, LONG_MAX
        return self._lineage.end_offset_for(epoch, LONG_MAX)

    def checked_epoch_end(self, positions: Positions, epoch: int) -> tuple[int, int] | None:
        """Returns the epoch and end offset for a consumer that checks its position for truncation.

        The consumer may name an `epoch` above all that this broker knows of the source, because the
        source may just have begun that epoch. The result is then None, so that the consumer asks
        again, and the source is measured again. If a measurement made after the consumer first
        asked still does not show the epoch, the result is (-1, -1), for an unknown epoch.
        """
        check_key = (*self._key, "epoch")
        position = positions.get(self._key)
        if position and position.topic_id != self._partition.topic_id:
            # The epochs of a deleted topic mean nothing in this one. The next fetch shows whether
            # the consumer still has its position in the deleted topic.
            return epoch, LONG_MAX
        end = self._current_end
        highest_known_epoch = max(
            self._tiered.leader_epoch, self.newest_epoch, end.leader_epoch if end else -1
        )
        is_source_epoch_unknown = self._tiered.leader_epoch < 0
        if epoch <= highest_known_epoch or is_source_epoch_unknown:
            positions.pop(check_key, None)
            return self.end_offset_for_epoch(epoch)
        asked_epoch, first_asked_s = positions.pop(check_key, (-1, 0.0))
        if asked_epoch != epoch:
            first_asked_s = self._now_s()
        if end is not None and end.at_s > first_asked_s:
            return -1, -1
        positions[check_key] = epoch, first_asked_s
        self._request_end_after(first_asked_s)
        return None

    def is_lost(self, positions: Positions, offset: int) -> bool:
        """Returns whether `offset` is out of range. If not, it records the fetch in `positions`.

        A position is lost in two cases:

        - The source has replaced the records before `offset`.
        - `offset` is beyond the source's log end, as measured after the consumer first came with
          `offset`.

        A lost position stays lost until `was_reset` is called.
        """
        now_s, last_fetch = self._now_s(), positions.get(self._key)
        if last_fetch is not None and self._was_replaced(last_fetch, offset, now_s):
            return True
        since_s = now_s  # When the consumer first came with this offset.
        was_unconfirmed = False
        if last_fetch is not None:
            was_unconfirmed = last_fetch.was_beyond
            if last_fetch.topic_id == self._partition.topic_id and last_fetch.offset == offset:
                since_s = last_fetch.since_s
        # An offset beyond the tiered records is unconfirmed until a measured log end covers it.
        is_unconfirmed = offset > self._tiered.end_offset
        measured_end = self._current_end
        if measured_end is not None:
            if offset <= measured_end.offset:
                is_unconfirmed = False
            elif was_unconfirmed and measured_end.at_s > since_s:
                return True
        if is_unconfirmed:
            self._request_end_after(since_s)
        positions[self._key] = _Position(
            topic_id=self._partition.topic_id,
            offset=offset,
            since_s=since_s,
            fetched_s=now_s,
            tiered=self._tiered,
            was_beyond=is_unconfirmed,
        )
        return False

    def was_reset(self, positions: Positions) -> None:
        """Forgets a lost position, once the consumer has been told that it is out of range.

        If the consumer comes with the same offset again, that counts as a new choice.
        """
        positions.pop(self._key, None)

    @property
    def _key(self) -> tuple[str, int]:
        return self._partition.topic, self._partition.partition

    @property
    def _current_end(self) -> MeasuredEnd | None:
        """The last measured log end, or None if there is none from the source's current leader."""
        end = self._end
        return end if end is not None and end.leader_epoch >= self._tiered.leader_epoch else None

    def _request_end_after(self, since_s: float) -> None:
        self._needs_end_after_s = max(self._needs_end_after_s, since_s)
        self.on_doubt()

    def _was_replaced(self, last_fetch: _Position, offset: int, now_s: float) -> bool:
        """Whether a fetch from `offset` continues from records that the source no longer has.

        The source loses records when their topic is deleted and created again, or in an unclean
        election. A consumer at the source would notice that the log had become shorter. A read
        replica learns of the change late, when the log may have grown again, so it compares topic
        ids and epochs instead.
        """
        # A recent fetch may have taken the consumer up to the tiered end of that time. Any offset
        # outside that range comes from a seek, and does not depend on the old records.
        reachable_offset = (
            last_fetch.tiered.end_offset if now_s - last_fetch.fetched_s < _RECENT_S else 0
        )
        continues_last_fetch = (
            last_fetch.offset <= offset <= max(last_fetch.offset, reachable_offset)
        )
        if not continues_last_fetch:
            return False
        if last_fetch.topic_id != self._partition.topic_id:
            # The topic was created again. Only an offset that skips none of its records is
            # harmless.
            return offset > self._tiered.start_offset
        if last_fetch.tiered is self._tiered:
            return False  # Nothing new is known of the source since the last fetch.
        # The epoch of the record before `offset` is known only if that record was tiered. The
        # record was replaced if a newer epoch starts below `offset`.
        follows_tiered = last_fetch.tiered.start_offset < offset <= last_fetch.tiered.end_offset
        return follows_tiered and any(
            entry.epoch > last_fetch.tiered.last_epoch and entry.start_offset < offset
            for entry in self._lineage.entries
        )
