"""The metadata topic as a replicated state machine.

Each record of the topic carries a *command*, which every process *replays* into its own SQLite
cache. A write appends a command and learns its outcome from the replay. A read first replays up to
the high watermark.

A partition of the metadata topic is called a *source* here, to tell it from user partitions. A
source begins with a *header* command, so a missing header shows that records were lost. A *seal*
command closes it to further commands, for an import into PostgreSQL.
"""

import asyncio
import os
import sqlite3
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import astuple, dataclass
from functools import partial
from typing import Final, Self

import structlog
from aquifer.metadata.v1 import metadata_topic_record_pb2 as pb
from aquifer_core.cluster_metadata.metadata_topic import USE_POSTGRESQL, TopicState, state_of
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.errors import AquiferError, CorruptRecordError, UnavailableError
from aquifer_core.formats.batches.record_batch import iter_batches, validate_crc
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.formats.batches.records import Record
from aquifer_core.ids import TopicIdPartition
from aquifer_core.java_hash import metadata_partition
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.channel import Channel
from aquifer_rpc.process.supervised import SupervisedLoop
from google.protobuf.message import DecodeError

from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.topic_metadata.cache_file import CacheFile
from aquifer_client.topic_metadata.codec import encode
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_client.topic_metadata.errors import not_ready, records_lost
from aquifer_client.topic_metadata.kafka_log import KafkaLog
from aquifer_client.topic_metadata.partition_view import PAGE_SIZE, PartitionView
from aquifer_client.topic_metadata.records import Segment, Update
from aquifer_client.topic_metadata.replay import apply_command

__all__ = ["CommandLog", "gather_all"]

logger = structlog.get_logger(__name__)

type Command = tuple[pb.MetadataCommand, Segment | Update | None]

_HEADER: Final = "aquifer"
_BACKOFF: Final = Backoff.between(0.05, 1.0)
_SEALED: Final = "it was closed by an import into PostgreSQL"


@dataclass(slots=True)
class _Position:
    """How far the cache has replayed a source. It is stored in the transaction that applies the records.

    Attributes:
        last_key: The random key of the record before `next_offset`, which shows whether that record
            is still the same.
    """

    next_offset: int = 0
    last_key: bytes | None = None
    has_header: bool = False
    sealed: bool = False

    @classmethod
    def load(cls, database: sqlite3.Connection, source: int) -> Self:
        query = "SELECT next_offset, last_key, has_header, sealed FROM position WHERE source = ?"
        return cls(*database.execute(query, (source,)).fetchone() or ())


class CommandLog:
    """Reads and writes segment metadata through the metadata topic. An async context manager.

    Entering it does not wait for the topic. Calls raise `RemoteStorageUnavailableError` until the
    topic is ready.

    Attributes:
        assigned: user partitions whose sources are consumed in the background.
        records_read: records applied since the start.
        state: the state that the topic must be in for this object to use it.
    """

    def __init__(
        self, channel: Channel, config: TopicManagerConfig, state: TopicState = TopicState.ACTIVE
    ) -> None:
        self.assigned: set[TopicIdPartition] = set()
        self.records_read = 0
        self._config = config
        self.state = state
        self._service = MetadataServiceClient(channel)
        self._kafka = KafkaLog(channel, config)
        self._cache = CacheFile(config.cache_file)
        # The sources whose replay has begun but not finished. The background consumer finishes it.
        self._lagging_sources: set[int] = set()
        # A lock for each source, so that only one task at a time fetches the source's records.
        self._reading: KeyedLocks[int] = KeyedLocks()
        # Only one replay at a time is queued in the cache's thread, so lookups run between replays.
        self._replaying = asyncio.Lock()
        # Key of a record that is being written -> an outcome for each time it has been replayed.
        # An outcome is the error that rejected the command, or None for success.
        self._outcomes: dict[bytes | None, list[AquiferError | None]] = {}
        self._leaders = SupervisedLoop(
            "metadata topic leaders", self._poll_leaders, interval_s=2, backoff_max_s=2
        )
        self._consumer = SupervisedLoop(
            "metadata topic consumer", self._consume, interval_s=1, backoff_max_s=2
        )
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self._running.push_async_callback(self._cache.close)
        self._running.push_async_callback(self._kafka.close)
        await self._running.enter_async_context(self._leaders)
        await self._running.enter_async_context(self._consumer)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    async def read[T](self, tip: TopicIdPartition, query: Callable[[PartitionView], T]) -> T:
        """Runs `query` on a user partition's cached state, and returns the result.

        The cache first catches up, so the query sees every write that completed before this call.
        """

        async def attempt(topic: TopicInfo) -> T:
            source = _source(topic, tip)
            end = await self._sync(topic, source)

            def work(database: sqlite3.Connection) -> T:
                """Checks that the cache of the source is usable, and runs the query."""
                position = _Position.load(database, source)
                if position.next_offset < end:
                    # `_sync` had reached `end`, so the cache has been discarded since then.
                    raise not_ready("its local cache is being rebuilt")
                if not position.has_header:
                    raise records_lost(source)
                if position.sealed and self.state is not TopicState.IMPORTING:
                    raise not_ready(_SEALED, transient=False)
                return query(PartitionView(database, source, tip))

            return await self._cache.run(str(topic.topic_id), work)

        return await self._retry(attempt)

    async def pages(
        self, tip: TopicIdPartition, start_offset: int = 0
    ) -> AsyncIterator[list[RemoteLogSegmentMetadata]]:
        """Yields a partition's segments from `start_offset` on, in pages ordered by start offset."""
        after = None
        while page := await self.read(
            tip, partial(PartitionView.page, start_offset=start_offset, after=after)
        ):
            yield page
            if len(page) < PAGE_SIZE:
                return
            start_offset, after = page[-1].start_offset, page[-1].segment_id

    async def write(self, tip: TopicIdPartition, *commands: Command) -> None:
        """Append commands and raise the first rejection. Commands are idempotent, so a retry may append them twice."""
        await self._write(lambda topic: _source(topic, tip), commands)

    async def broadcast(self, topic: TopicInfo, kind: pb.CommandKind.ValueType) -> None:
        """Append a header or a seal to every source."""

        async def write(source: int) -> None:
            await self._write(lambda _: source, [_marker(topic, kind)])

        await gather_all(map(write, range(len(topic.partitions))))

    async def _write(
        self, source_in: Callable[[TopicInfo], int], commands: Sequence[Command]
    ) -> None:
        """Appends commands to a source, waits until they are replayed, and raises the first rejection.

        `source_in` chooses the source once the topic is known. A retry may append a command twice,
        and then the outcome of its first replay counts.
        """
        records = _records(commands)
        # Each record gets an empty list. `_replay` appends the record's outcome to that list.
        outcomes = [self._outcomes.setdefault(record.key, []) for record in records]

        async def attempt(topic: TopicInfo) -> None:
            """Appends and replays the records, unless all of them have an outcome already."""
            source = source_in(topic)
            # Syncing first avoids an append to a source that has lost records. It also replays any
            # records that an earlier attempt appended, which gives them their outcomes.
            await self._sync(topic, source)
            if not all(outcomes):
                end = await self._kafka.append(source, records)
                await self._catch_up(topic, source, end)
            if not all(outcomes):
                # The append was acknowledged, but the replay did not find all of its records.
                raise records_lost(source)

        try:
            await self._retry(attempt)
        finally:
            for record in records:
                del self._outcomes[record.key]
        for first_outcome, *_ in outcomes:
            if first_outcome is not None:
                raise first_outcome

    async def _retry[T](self, attempt: Callable[[TopicInfo], Awaitable[T]]) -> T:
        """Calls `attempt` with the topic until it succeeds, for at most `consume.wait.ms`.

        Only an `UnavailableError` with `retry_after_ms` is retried. At the deadline, the last such
        error is raised.
        """
        # This error is raised if the first attempt is still running at the deadline.
        last_error: AquiferError = not_ready("this process is still catching up with it")
        failure_count = 0
        try:
            async with asyncio.timeout(self._config.wait_s):
                while True:
                    try:
                        return await attempt(await self._topic())
                    except UnavailableError as error:
                        self._leaders.wake()  # The topic's leaders may have changed.
                        if error.retry_after_ms is None:
                            raise
                        last_error = error
                        failure_count += 1
                    await asyncio.sleep(_BACKOFF.delay_s(failure_count))
        except TimeoutError:
            raise last_error from None

    async def _topic(self) -> TopicInfo:
        """Returns the metadata topic, or raises an error if it is missing, in another state or misconfigured."""
        if self._kafka.topic is None:
            await self._kafka.refresh(if_unknown=True)
        topic, state = self._kafka.topic, state_of(self._kafka.topic)
        if topic is None or state is TopicState.RETIRED:
            raise not_ready(f"the cluster does not use one; start its brokers, or {USE_POSTGRESQL}")
        if state is not self.state:
            # If the topic is new, the background consumer has to activate it.
            self._consumer.wake()
            raise not_ready(f"its state is {state}")
        self._config.check_matches(topic)
        return topic

    async def _poll_leaders(self) -> None:
        await self._kafka.refresh()
        await asyncio.sleep(0.2)  # every failed attempt wakes this loop

    async def _consume(self) -> None:
        """Does one pass of the background work.

        For a new topic, it writes the missing headers and activates the topic. For a topic in use,
        it replays the sources of the assigned partitions. It also finishes the replays that reads
        and writes left unfinished when they timed out.
        """
        if (topic := self._kafka.topic) is None:
            return
        every_source = range(len(topic.partitions))
        if state_of(topic) is TopicState.NEW:
            await gather_all(self._initialize(topic, source) for source in every_source)
            await self._service.activate_metadata_topic(topic_id=str(topic.topic_id))
            await self._kafka.refresh()
        elif state_of(topic) is self.state:
            unfinished_sources = self._lagging_sources.intersection(every_source)
            assigned_sources = {_source(topic, tip) for tip in self.assigned}
            sources = unfinished_sources | assigned_sources
            await gather_all(self._sync(topic, source) for source in sources)

    async def _initialize(self, topic: TopicInfo, source: int) -> None:
        await self._sync(topic, source)
        if not (await self._position(topic, source)).has_header:
            await self._kafka.append(source, _records([_marker(topic, pb.COMMAND_KIND_HEADER)]))

    async def _position(self, topic: TopicInfo, source: int) -> _Position:
        return await self._cache.run(str(topic.topic_id), partial(_Position.load, source=source))

    async def _sync(self, topic: TopicInfo, source: int) -> int:
        """Replays a source up to its high watermark, and returns that offset.

        Raises an error if the source ends before the offset that the cache has reached.
        """
        replayed = (await self._position(topic, source)).next_offset
        end = await self._kafka.end_offset(source)
        if end < replayed:
            raise records_lost(source)
        if end > replayed:
            # If this call times out, the source stays in the set, and the background consumer
            # finishes the replay.
            self._lagging_sources.add(source)
            await self._catch_up(topic, source, end)
        self._lagging_sources.discard(source)
        return end

    async def _catch_up(self, topic: TopicInfo, source: int, end: int) -> None:
        """Fetches and replays the records of a source until the cache has reached the offset `end`."""
        async with self._reading.hold(source):
            reached = (await self._position(topic, source)).next_offset
            # The first fetch includes the last replayed record. `_replay` compares that record's
            # key with the cached key, to detect a log that was truncated and then refilled.
            offset = max(0, reached - 1)
            while reached < end:
                batches = await self._kafka.fetch(source, offset)
                async with self._replaying:
                    work = partial(self._replay, topic, source, batches)
                    offset = reached = await self._cache.run(str(topic.topic_id), work)

    def _replay(
        self, topic: TopicInfo, source: int, batches: bytes, database: sqlite3.Connection
    ) -> int:
        """Applies the new records in `batches` to the cache, and returns the source's next offset.

        Each record's outcome is passed to the write that waits for it, if any. Raises an error if
        the batches skip an offset, or if the last replayed record has been replaced by another.
        """
        position = _Position.load(database, source)
        for batch in iter_batches(batches):
            validate_crc(batch)
            if batch.base_offset > position.next_offset:
                raise not_ready(
                    f"offset {position.next_offset} of its partition {source} is unread"
                )
            for record in open_batch(batch):
                if record.offset == position.next_offset - 1 and record.key != position.last_key:
                    raise records_lost(source)
                if record.offset >= position.next_offset:
                    outcome = _apply(database, topic, source, position, record)
                    self._outcomes.get(record.key, []).append(outcome)
                    position.next_offset, position.last_key = record.offset + 1, record.key
                    self.records_read += 1
        row = (source, str(topic.topic_id), *astuple(position))
        database.execute("REPLACE INTO position VALUES (?, ?, ?, ?, ?, ?)", row)
        return position.next_offset


def _apply(
    database: sqlite3.Connection, topic: TopicInfo, source: int, position: _Position, record: Record
) -> AquiferError | None:
    """Applies one record's command. Returns the error that rejects it, or None if it is accepted.

    A returned error affects only this command, and the replay continues. A command of an unknown
    kind instead raises an error, which stops the replay.

    A header or a seal changes only `position`. Other commands are accepted only after the source's
    header and before its seal.
    """
    command = _command(record)
    if command.kind not in pb.CommandKind.values():
        raise not_ready("it has records of a newer release; upgrade this process", transient=False)
    if command.kind == pb.COMMAND_KIND_UNSPECIFIED:
        logger.warning("foreign_metadata_record", partition=source, offset=record.offset)
        return CorruptRecordError("the record has no command")
    if command.kind == pb.COMMAND_KIND_HEADER:
        # A header counts only if it was written for this metadata topic.
        if command.topic_id == str(topic.topic_id):
            position.has_header = True
    elif not position.has_header:
        return records_lost(source)
    elif command.kind == pb.COMMAND_KIND_SEAL:
        position.sealed = True
    elif position.sealed:
        return not_ready(_SEALED, transient=False)
    else:
        try:
            apply_command(database, source, len(topic.partitions), command, record)
        except AquiferError as error:
            return error
    return None


def _command(record: Record) -> pb.MetadataCommand:
    try:
        return pb.MetadataCommand.FromString(dict(record.headers).get(_HEADER) or b"")
    except DecodeError:
        return pb.MetadataCommand()


def _marker(topic: TopicInfo, kind: pb.CommandKind.ValueType) -> Command:
    return pb.MetadataCommand(kind=kind, topic_id=str(topic.topic_id)), None


def _records(commands: Sequence[Command]) -> list[Record]:
    """Returns a record for each command, with a random key by which its replay is recognised."""
    return [
        Record(
            offset=offset,
            timestamp_ms=time.time_ns() // 1_000_000,
            key=os.urandom(16),
            value=None if value is None else encode(value),
            headers=((_HEADER, command.SerializeToString()),),
        )
        for offset, (command, value) in enumerate(commands)
    ]


def _source(topic: TopicInfo, tip: TopicIdPartition) -> int:
    return metadata_partition(tip.topic, tip.partition, len(topic.partitions))
