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
        self._end: MeasuredEnd | None = None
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

        If `epoch` is above all known epochs of the source, the result is None, and a new
        measurement is requested. Once a measurement from after the consumer's first question still
        lacks the epoch, the result is (-1, -1).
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
        if epoch <= highest_known_epoch or self._tiered.leader_epoch < 0:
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
        """Whether the source would tell a consumer that fetches from `offset` that it is out of range.

        That is so if the records before `offset` were replaced, or if a log end that was measured
        after the consumer first came with `offset` is below it. The result then stays True until
        `was_reset` is called. Otherwise the fetch is recorded in `positions`.
        """
        now_s, last_fetch = self._now_s(), positions.get(self._key)
        if last_fetch is not None and self._was_replaced(last_fetch, offset, now_s):
            return True
        is_same_offset = last_fetch and (last_fetch.topic_id, last_fetch.offset) == (
            self._partition.topic_id,
            offset,
        )
        since_s = last_fetch.since_s if last_fetch and is_same_offset else now_s
        is_unconfirmed, measured_end = offset > self._tiered.end_offset, self._current_end
        if measured_end is not None and offset <= measured_end.offset:
            is_unconfirmed = False
        elif (
            measured_end is not None
            and measured_end.at_s > since_s
            and last_fetch
            and last_fetch.was_beyond
        ):
            return True
        elif is_unconfirmed:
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

        Records go when their topic is deleted, or in an unclean election. At the source, the
        consumer would have found the log shorter. By the time that a read replica learns of the
        change, the log may have grown again, so its length proves nothing.
        """
        reachable_offset = (
            last_fetch.tiered.end_offset if now_s - last_fetch.fetched_s < _RECENT_S else 0
        )
        continues_last_fetch = (
            last_fetch.offset <= offset <= max(last_fetch.offset, reachable_offset)
        )
        if not continues_last_fetch:
            return False
        if last_fetch.topic_id != self._partition.topic_id:
            return offset > self._tiered.start_offset
        if last_fetch.tiered is self._tiered:
            return False
        # The epoch of the record before `offset` is known only if that record was tiered. The
        # record was replaced if a newer epoch starts below `offset`.
        follows_tiered = last_fetch.tiered.start_offset < offset <= last_fetch.tiered.end_offset
        return follows_tiered and any(
            entry.epoch > last_fetch.tiered.last_epoch and entry.start_offset < offset
            for entry in self._lineage.entries
        )
