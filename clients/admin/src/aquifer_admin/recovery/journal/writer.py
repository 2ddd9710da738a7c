"""Writes a new generation of the journal, to the database and to its mirror in the bucket.

An entry is one encoded record of the journal, such as a batch's placeholder or a marker. A round is
a numbered group of entries, and a head is the sequence number and hash of a shard's last round. The
floor is the newest WAL epoch whose files can get no more commits.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as pb
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.journal.entries import Kind, batch_of, encode_floor
from aquifer_core.journal.generations import REBUILD_TERM, SEALING_TERM, start_of
from aquifer_core.journal.logs import NO_LOG, LogKey, split_key
from aquifer_core.journal.placeholder import coordinates_of
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.journal.store import Chunk, JournalMirror, MirrorObject, StoredLog
from aquifer_rpc.convert.health import gap_to_pb
from aquifer_rpc.convert.journal import chunk_to_pb, log_to_pb

from aquifer_admin.services.metadata import Metadata

_PART_BYTES: Final = 1 << 20
_CHUNK_ENTRIES: Final = 2_000
_MIN_TIMEOUT_S: Final = 300.0


class GenerationWriter:
    """Writes a generation in parts, one shard after the other.

    Each part is one round in the mirror, whose entries collect in `_body`, and one request to the
    metadata service, `_part`. The generation repeats every entry that is not tiered, so it needs no
    earlier generation. Nothing uses what is written before `finish`, and a later writer replaces
    it.
    """

    def __init__(
        self,
        metadata: Metadata,
        mirror: JournalMirror | None,
        *,
        version: int,
        generation: int,
        floor: int,
    ) -> None:
        """Starts the generation at the first shard, without writing anything.

        Args:
            mirror: None in a rehearsal, which must not write to the bucket.
            version: The metadata version that the cluster's restore returned.
            floor: No lower than the WAL epoch of any stored file.
        """
        self._metadata = metadata
        self._mirror = mirror
        self._version = version
        self._floor = floor
        # Every shard begins at the head `_start`. `_head` is that of the shard being written.
        self._start = self._head = start_of(generation)
        self._shard = FIRST_SHARD
        self._other_heads: dict[int, Head] = {}  # Each finished shard -> its last head.
        self._start_part()

    async def begin_shard(self, shard: int) -> None:
        """Ends the previous shard with its floor, and directs the following logs to `shard`.

        The logs of `FIRST_SHARD` must come last, because `finish` ends that shard.
        """
        if shard == self._shard:
            return
        if self._shard != FIRST_SHARD:
            self._body += (NO_LOG, encode_floor(self._floor))
            await self._write(REBUILD_TERM, is_last=False)
            self._other_heads[self._shard] = self._head
        self._shard, self._head = shard, self._start
        self._start_part()

    async def add_entries(self, key: LogKey, start_offset: int, entries: Iterator[bytes]) -> None:
        """Adds a log's batches and markers from `start_offset` on, in chunks of `_CHUNK_ENTRIES`.

        A chunk is the run of entries in which the database stores them. It names the range of WAL
        epochs that it needs: from that of its oldest file to the generation's own, `_floor + 1`.
        """
        while page := list(islice(entries, _CHUNK_ENTRIES)):
            end_offset, wal_epoch = batch_of(page[-1]).next_offset, self._floor + 1
            files = (
                coordinates_of(batch_of(entry)).file for entry in page if entry[0] == Kind.BATCH
            )
            oldest_wal_epoch = min((file.epoch for file in files), default=wal_epoch)
            chunk = Chunk(
                key, start_offset, end_offset, oldest_wal_epoch, wal_epoch, b"".join(page)
            )
            await self._add(key, page, size_bytes=len(chunk.entries))
            self._part.chunks.append(chunk_to_pb(chunk))
            start_offset = end_offset

    async def add_log(
        self, log: StoredLog, topic: str, rewind_offset: int, gaps: Sequence[range] = ()
    ) -> None:
        """Adds a log's bounds, gaps and producer snapshot. Call it after adding the log's entries.

        The snapshot is sent in pieces. `or 1` sends one piece even if the snapshot is empty.
        Consumer groups beyond `rewind_offset` are reset to that offset, because later records may
        have moved.
        """
        for position in range(0, len(log.producers) or 1, _PART_BYTES):
            piece = log._replace(producers=log.producers[position : position + _PART_BYTES])
            message = pb.RestoredLog(
                log=log_to_pb(piece),
                topic=topic,
                rewind_offset=rewind_offset,
                producers_position=position,
                gaps=[gap_to_pb(Gap(split_key(log.key)[1], gap.start, gap.stop)) for gap in gaps],
            )
            await self._add(log.key, [log.bounds.encode()], size_bytes=message.ByteSize())
            self._part.logs.append(message)

    async def finish(self, read_files: pb.ReadWalFiles, *, seal: bool) -> None:
        """Writes the last part, which hands the journal to the coordinators.

        `read_files` names the WAL files that the rebuild has read. Without `seal`, a repeat of the
        rebuild may still replace the generation.
        """
        await self.begin_shard(FIRST_SHARD)
        self._body += (NO_LOG, encode_floor(self._floor))
        self._part.read_files.CopyFrom(read_files)
        await self._write(SEALING_TERM if seal else REBUILD_TERM, is_last=True)

    async def _add(self, key: LogKey, entries: Iterable[bytes], *, size_bytes: int) -> None:
        if self._body and self._size_bytes + size_bytes > _PART_BYTES:
            await self._write(REBUILD_TERM, is_last=False)
        for entry in entries:
            self._body += (key, entry)
        self._size_bytes += size_bytes

    async def _write(self, term: int, *, is_last: bool) -> None:
        """Writes the current part to the mirror and then to the database, and starts the next part.

        The last part also carries the head of every shard.
        """
        written = Round.after(self._head, term, self._floor + 1, b"".join(self._body))
        self._head = written.head
        if self._mirror is not None:
            name = MirrorObject(written.wal_epoch, self._shard, term, written.head.sequence)
            await self._mirror.put(name, written.data)
        if is_last:
            self._part.head.sequence, self._part.head.hash = written.head
            for shard, head in self._other_heads.items():
                other = self._part.other_heads[shard]
                other.sequence, other.hash = head
        timeout_s = max(self._metadata.timeout_s, _MIN_TIMEOUT_S)
        await self._metadata.restore_journal.within(timeout_s).send(self._part)
        self._start_part()

    def _start_part(self) -> None:
        self._part = pb.RestoreJournalRequest(
            version=self._version, wal_epoch=self._floor + 1, shard=self._shard
        )
        self._body: list[bytes] = []
        self._size_bytes = 0
