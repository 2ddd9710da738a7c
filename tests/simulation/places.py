"""Finds the copies of records in the bucket and on the brokers' disks."""

import functools
import gzip
import json
import re
from contextlib import suppress
from uuid import UUID

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.placeholder import is_placeholder
from aquifer_core.state import RemoteLogSegmentState

from simulation.model.ledger import TOKEN, Copy, Manifest, Medium

_REWRITTEN = re.compile(rb'"generation": [1-9]')
_TRASH = "_aquifer/trash/"
_COORDINATED = "-coordinated/"
"""Ends the folder of the WAL files that a rebuild can read without placeholders."""
_CLUSTER_MANIFEST = re.compile(r"_aquifer/clusters/[^/]+/(\d+)\.json\.gz")
_FINISHED = "SELECT segment_id FROM remote_log_segment WHERE topic_id = %s AND state = %s"
_ID_LENGTH = 22


@functools.cache
def tokens_in(data):
    return frozenset(TOKEN.findall(data))


class Places:
    def __init__(self, cluster):
        self._cluster, self._objects = cluster, cluster.bucket.objects

    def objects(self, token):
        """The keys of the objects that have a record."""
        prefixes = ("wal/", f"{token[1:].partition(b'#')[0].decode()}-")
        named = (key for key in self._objects if key.startswith(prefixes))
        return [key for key in named if token in tokens_in(self._objects[key][0])]

    def segments(self, token):
        """The keys of the whole segments outside the trash that have a record."""
        return [key for key in self.objects(token) if self._manifest(key)]

    def is_unfinished(self, log, key):
        """Whether an object belongs to a whole segment that metadata does not list as finished."""
        spare = (
            e
            for found in self.survey(log).values()
            for e in found
            if e.medium is Medium.SPARE_SEGMENT
        )
        return any(segment_id(each.place) == segment_id(key) for each in spare)

    def is_merged(self, token):
        return any(_REWRITTEN.search(self._manifest(key)) for key in self.segments(token))

    def is_on_disk(self, log, token):
        files = (file for _, each in self._disks() for file in each.glob(f"{log.name}-*/*.log"))
        return any(token in file.read_bytes() for file in files)

    def cluster_manifest(self):
        """Returns what the newest cluster manifest says of topics."""
        found = filter(None, map(_CLUSTER_MANIFEST.fullmatch, self._objects))
        if not (newest := max(found, key=lambda match: int(match[1]), default=None)):
            return Manifest()
        document = json.loads(gzip.decompress(self._objects[newest[0]][0]))
        live, trashed, erased = (
            {UUID(each["topic_id"]) for each in document.get(name, ())}
            for name in ("topics", "deleted_topics", "erased_topics")
        )
        return Manifest(live, (trashed | erased) - live, erased)

    def survey(self, log):
        """Returns the copies of each record of a log. This is the model's `Survey`."""
        if not log.topic:
            return dict.fromkeys(log.records, frozenset())
        holders = [*self._whole_segments(log), *self._untiered(log)]
        return {
            record: frozenset(copy for copy, tokens in holders if record.token in tokens)
            for record in log.records
        }

    def _untiered(self, log):
        """Yields the copies in WAL files and on disks, each with its tokens."""
        if log.origin:
            return
        in_files = set()
        for key, (data, _) in self._objects.items():
            if key.startswith("wal/"):
                in_files |= tokens_in(data)
                if _COORDINATED in key:
                    yield Copy(Medium.WAL, key), tokens_in(data)
        for broker, number, batch in self._batches_on_disks(log):
            if is_placeholder(batch):
                tokens = {e.token for e in log.records if _may_stand_for(batch, number, e)}
                yield Copy(Medium.PLACEHOLDER, broker), tokens & in_files
            else:
                yield Copy(Medium.DISK, broker), tokens_in(bytes(batch.data))

    def _whole_segments(self, log):
        """Yields each segment of a log that has its manifest and its data, with its tokens.

        The manifest's key is its place.
        """
        prefix = f"{log.name}-{KafkaUuid(log.topic.topic_id.bytes)}/"
        keys = [key for key in self._objects if key.removeprefix(_TRASH).startswith(prefix)]
        if not keys:
            return
        asked = log.topic.topic_id, int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
        rows = self._cluster.database.observer.execute(_FINISHED, asked)
        finished = {str(KafkaUuid(each.bytes)) for [each] in rows}
        data = {segment_id(key): key for key in self._objects if key.endswith(".log")}
        for key in keys:
            if not key.endswith((".manifest", ".own", ".linked")):
                continue
            manifest, own_id = json.loads(self._objects[key][0]), segment_id(key)
            data_key = data.get(manifest.get("origin", {}).get("segment_id", own_id))
            if data_key and "restored_as" not in manifest:
                is_used = own_id in finished or key.startswith(_TRASH)
                medium = Medium.SEGMENT if is_used else Medium.SPARE_SEGMENT
                yield Copy(medium, key), tokens_in(self._objects[data_key][0])

    def _batches_on_disks(self, log):
        """Yields each whole batch of a log's replicas, with its place and partition."""
        topic_id = str(KafkaUuid(log.topic.topic_id.bytes))
        for broker, disk in self._disks():
            for named in disk.glob(f"{log.name}-*/partition.metadata"):
                folder = named.parent
                if topic_id in named.read_text() and not folder.name.endswith("-delete"):
                    number = int(folder.name.removeprefix(f"{log.name}-").partition(".")[0])
                    for file in folder.glob("*.log"):
                        with suppress(CorruptRecordError):
                            for batch in iter_batches(file.read_bytes()):
                                yield broker, number, batch

    def _disks(self):
        """Yields each disk with its place, which is its broker unless the disk only stands in."""
        for broker in self._cluster.disks:
            yield from zip(
                (broker, f"stand-in of {broker}"), self._cluster.folders(broker), strict=False
            )

    def _manifest(self, key):
        return self._objects.get(key.removesuffix(".log") + ".manifest", (b"",))[0]


def segment_id(key):
    return key.rpartition("/")[2].partition(".")[0][-_ID_LENGTH:]


def _may_stand_for(placeholder, partition, record):
    """A record whose offset is not known yet is recognised by its time."""
    if record.partition != partition:
        return False
    if record.offset is None:
        return placeholder.max_timestamp_ms >= int(record.written_s * 1000)
    return placeholder.base_offset <= record.offset <= placeholder.last_offset
