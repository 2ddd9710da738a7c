"""The partitions that one consumer fetches, and which of them have changed since its last fetch.

A *pass* is one round of reading the changed partitions. A read's *bound* is the high watermark, or
the last stable offset for read_committed.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Final

from aquifer_core.bounds.services import TOPIC_NAME
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.handlers.fetch.read import PartitionRead
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.requests import FetchPartition, FetchRequest
from aquifer_broker.protocol.messages.responses import FetchPartitionData

PAUSE_EVERY: Final = 64
_RANK: Final = attrgetter("rank")
_READ_PARAMETERS: Final = attrgetter(
    "partition_max_bytes", "current_leader_epoch", "last_fetched_epoch"
)
"""Gets all that a read depends on but the offset."""


class SessionEntry:
    """One partition of a session.

    Attributes:
        key: The topic's name or id, as in the request.
        position: The partition's fetch offset and limits, as last sent by the consumer.
        topic: The topic and partition that the last lookup of `key` found.
        rank: Entries are read in this order.
        read: The last read; between fetches, only one that reached the bound, without its records.
        answer: The response for an idle `read`, kept for the next full fetch.
        sent: The high watermark and log start that the consumer knows.
        has_moved: The partition has reported a change since `read`.
    """

    __slots__ = (
        "_hosted",
        "_session",
        "_unsubscribe",
        "answer",
        "has_moved",
        "key",
        "position",
        "rank",
        "read",
        "sent",
        "topic",
    )

    def __init__(self, session: FetchSession, key: TopicKey, position: FetchPartition) -> None:
        self.key = key
        self.position = position
        self.topic: TopicIdPartition | None = None
        self.rank = 0
        self.read: PartitionRead | None = None
        self.answer: FetchPartitionData | None = None
        self.sent: tuple[int, int] | None = None
        self.has_moved = False
        self._session = session
        self._hosted: Partition | None = None
        self._unsubscribe: Callable[[], None] | None = None

    def watch(self, hosted: Partition | None) -> None:
        """Subscribes to the changes of `hosted`, or of nothing, and ends the previous subscription."""
        if hosted is not self._hosted:
            if self._unsubscribe is not None:
                self._unsubscribe()
            self._hosted = hosted
            self._unsubscribe = None if hosted is None else hosted.subscribe(self._on_moved)

    def _on_moved(self) -> None:
        session, self.has_moved = self._session, True
        session.changed.add(self)
        if session.on_moved is not None:
            session.on_moved(self)


class FetchSession:
    """What a consumer fetches. It serves one request at a time.

    An entry outside `changed` is idle: reading it again would give the same empty result.

    Attributes:
        id: 0 unless the consumer has a session in the sense of KIP-227.
        epoch: The epoch of the next incremental request.
        is_full: The present request names all partitions, and its response must too.
        has_long_name: A topic's name is longer than any that can exist.
        answered: The entries in the response to the present request, if it is incremental.
        on_moved: Set while a fetch waits.
    """

    def __init__(self) -> None:
        self.id = self.epoch = self.size = 0
        self.is_full = True
        self.has_long_name = False
        # Topic name or id -> partition number -> entry. `size` counts the entries.
        self.topics: dict[TopicKey, dict[int, SessionEntry]] = {}
        self.changed: set[SessionEntry] = set()
        self.answered: list[SessionEntry] = []
        self.on_moved: Callable[[SessionEntry], None] | None = None
        # Yields ever higher ranks, so an entry that gets a new rank is read last.
        self._ranks = itertools.count(1)

    def entries(self) -> Iterator[SessionEntry]:
        """All entries. After a full request they are in its order."""
        return itertools.chain.from_iterable(map(dict.values, self.topics.values()))

    def changed_in_order(self) -> list[SessionEntry]:
        """The entries that a pass has to read, by rank."""
        return sorted(self.changed, key=_RANK)

    def move_to_end(self, entry: SessionEntry) -> None:
        """Gives the other partitions their turn at a limited response."""
        entry.rank = next(self._ranks)

    def invalidate(self, keys: Iterable[TopicKey] | None = None) -> None:
        """Makes the next pass look up and read every partition of these topics, or of all."""
        for key in self.topics.keys() if keys is None else self.topics.keys() & keys:
            for entry in self.topics[key].values():
                entry.topic = entry.read = entry.answer = None
                self.changed.add(entry)

    def take_back_answer(self) -> None:
        """Marks the entries of a response as unsent, because the consumer does not get it."""
        for entry in self.answered:
            entry.sent = None
        self.changed.update(self.answered)

    async def update(self, call: Call[FetchRequest], *, is_full: bool) -> None:
        """Adds or updates the partitions that a request lists, and removes those that it drops.

        An incremental request lists the partitions to forget. A full request drops all that it does
        not list.
        """
        self.is_full, self.answered = is_full, []
        first_rank, partition_count = next(self._ranks), 0
        for topic_count, requested in enumerate(call.body.topics, 1):
            if requested.partitions:
                key = requested.topic_key
                entries = self._entries_of(key)
                for position in requested.partitions:
                    self._add_or_update(entries, key, position)
                    partition_count += 1
                    if partition_count % PAUSE_EVERY == 0:
                        await call.pace.pause()
            if topic_count % PAUSE_EVERY == 0:
                await call.pace.pause()
        if not is_full:
            await self._forget(call)
        else:
            # A full request has given a new rank to every entry that it lists.
            unnamed = [entry for entry in self.entries() if entry.rank < first_rank]
            await call.pace.map(self._remove, unnamed)

    def suspend(self) -> None:
        """Lets go of all partitions, so that their appends cost nothing until the next fetch."""
        for entry in self.entries():
            entry.watch(None)
        self.invalidate()

    def close(self) -> None:
        """Ends the session."""
        for entry in self.entries():
            entry.watch(None)
        self.topics, self.changed, self.answered, self.size = {}, set(), [], 0

    def _entries_of(self, key: TopicKey) -> dict[int, SessionEntry]:
        """Returns a topic's entries by partition, and moves the topic to the end of `topics`."""
        entries = self.topics[key] = self.topics.pop(key, {})
        if not entries and isinstance(key, str) and len(key.encode()) > TOPIC_NAME.most:
            self.has_long_name = True
        return entries

    def _add_or_update(
        self, entries: dict[int, SessionEntry], key: TopicKey, position: FetchPartition
    ) -> None:
        """Adds or updates the entry for a partition that a request lists, and moves it to the end.

        A new entry, or one with a new position, is marked as changed unless it is known to be idle.
        """
        entry = entries.pop(position.partition, None)
        if entry is None:
            entry = SessionEntry(self, key, position)
            self.size += 1
            self.changed.add(entry)
        # Comparing the offsets first is only a shortcut.
        elif entry.position.fetch_offset != position.fetch_offset or entry.position != position:
            before, entry.position = entry.position, position
            # The last read is reusable only if the protocol version, limit and epochs are the same.
            is_other_version = type(before) is not type(position)
            if is_other_version or _READ_PARAMETERS(before) != _READ_PARAMETERS(position):
                entry.read = None
            # Usually the consumer got all records with the last response, and no more have come.
            # `rest_at` then turns the last read into an idle read at the new offset.
            is_idle = (
                entry.read is not None
                and entry.sent is not None
                and not entry.has_moved
                and entry.read.rest_at(position.fetch_offset)
            )
            if is_idle:
                entry.answer = None
                self.changed.discard(entry)
            else:
                self.changed.add(entry)
        entries[position.partition] = entry
        # A full request sets the reading order anew. Otherwise only a new entry needs a rank.
        if self.is_full or not entry.rank:
            entry.rank = next(self._ranks)

    async def _forget(self, call: Call[FetchRequest]) -> None:
        for forgotten in call.body.forgotten_topics_data:
            entries = self.topics.get(forgotten.topic_key, {})
            numbers = entries.keys() & forgotten.partitions
            await call.pace.map(self._remove, [entries[number] for number in numbers])
            await call.pace.pause()

    def _remove(self, entry: SessionEntry) -> None:
        entry.watch(None)
        self.changed.discard(entry)
        self.size -= 1
        entries = self.topics[entry.key]
        del entries[entry.position.partition]
        if not entries:
            del self.topics[entry.key]
