"""Keys of the objects of a segment.

Below the store's prefix, a key is `<topic>-<topic id>/<partition>/<start offset>-<segment id>` and
a suffix. The key without its suffix is the segment's *base*.
"""

import re
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

LOG_SUFFIX: Final = ".log"
INDEXES_SUFFIX: Final = ".indexes"
MANIFEST_SUFFIX: Final = ".manifest"
INTERNAL_FOLDER: Final = "_aquifer/"
"""Holds Aquifer's objects that belong to no segment, below the key prefix."""
WAL_FOLDER: Final = "wal/"

# Kafka's rule for topic names, which also keeps path separators out of keys.
_TOPIC: Final = re.compile(r"[a-zA-Z0-9._-]{1,249}")

_MAX_TOPIC_LENGTH: Final = 249
_ID_LENGTH: Final = 22
_TOPIC_FOLDER: Final = r"[a-zA-Z0-9._-]{1,249}-[a-zA-Z0-9_-]{22}/"
_BASE: Final = _TOPIC_FOLDER + r"[0-9]+/[0-9]{20}-[a-zA-Z0-9_-]{22}"
_LOG: Final = re.compile(rf"{_BASE}\.log")
_ANY: Final = re.compile(rf"({_BASE})\.(?:log|indexes|manifest)")


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentKeys:
    """Keys of the three objects of one segment."""

    log: str
    indexes: str
    manifest: str

    @property
    def all(self) -> tuple[str, str, str]:
        """Every key in deletion order, starting with the manifest, which defines the segment's existence."""
        return self.manifest, self.indexes, self.log


class ObjectKeys:
    """Makes keys under the store's prefix."""

    def __init__(self, prefix: str = "") -> None:
        self.prefix = prefix

    def of(self, metadata: RemoteLogSegmentMetadata) -> SegmentKeys:
        """Return the keys of a segment.

        Raises:
            InvalidRequestError: the topic name is not legal in Kafka.
        """
        start = self.start_of(metadata.topic_id_partition, metadata.start_offset)
        return keys_of_base(f"{self.prefix}{start}{metadata.segment_id.id}")

    @staticmethod
    def start_of(partition: TopicIdPartition, start_offset: int) -> str:
        """Return how the keys of segments with this start offset begin, below the store's prefix."""
        return f"{ObjectKeys.folder_of(partition)}{start_offset:020d}-"

    @staticmethod
    def folder_of(partition: TopicIdPartition) -> str:
        """Return how the keys of a partition's segments begin, below the store's prefix."""
        check_topic_name(partition.topic)
        return f"{partition.topic}-{partition.topic_id}/{partition.partition}/"

    def segment_id_of(self, keys: SegmentKeys) -> RemoteLogSegmentId:
        """Return the segment that `of` made these keys for."""
        folder, partition, name = keys.log.removeprefix(self.prefix).split("/")
        topic, topic_id = folder[: -_ID_LENGTH - 1], folder[-_ID_LENGTH:]
        return RemoteLogSegmentId(
            TopicIdPartition(KafkaUuid.parse(topic_id), topic, int(partition)),
            KafkaUuid.parse(name.removesuffix(LOG_SUFFIX)[-_ID_LENGTH:]),
        )

    @staticmethod
    def start_offset_of(keys: SegmentKeys) -> int:
        """Return the start offset of the segment that `of` made these keys for."""
        return int(keys.log.rpartition("/")[2].partition("-")[0])

    def is_log(self, key: str) -> bool:
        """Whether a key has the form of a log's key. Other plugins use the same form."""
        return key.startswith(self.prefix) and bool(_LOG.fullmatch(key, len(self.prefix)))

    def base_of(self, key: str) -> str | None:
        """Return the common base of a segment's keys; None for any other key."""
        if not key.startswith(self.prefix):
            return None
        match = _ANY.fullmatch(key, len(self.prefix))
        return self.prefix + match[1] if match else None


def check_topic_name(name: str) -> None:
    """Raise `InvalidRequestError` unless the name is legal in Kafka."""
    if not _TOPIC.fullmatch(name):
        raise InvalidRequestError(
            f"{name!r} is not a legal topic name", reason=ErrorReason.INVALID_TOPIC
        )


def keys_of_base(base: str) -> SegmentKeys:
    """Return the keys that share a base."""
    return SegmentKeys(
        log=base + LOG_SUFFIX, indexes=base + INDEXES_SUFFIX, manifest=base + MANIFEST_SUFFIX
    )


def keys_of_manifest(manifest_key: str) -> SegmentKeys:
    """Return the keys of the segment that a manifest's key belongs to."""
    return keys_of_base(manifest_key.removesuffix(MANIFEST_SUFFIX))


def may_begin_key(start: str) -> bool:
    """Returns whether `start` can be the beginning of one of Aquifer's keys.

    Those are the keys of segments, WAL files and internal objects, without the store's prefix.
    """
    first, slash, _ = start.partition("/")
    # Without a slash, `start` may be the beginning of any topic's name. A very long first part may
    # be a piece of a topic's folder, which is split if it is too long for the store.
    if not slash or len(first) > _MAX_TOPIC_LENGTH:
        return True
    return start.startswith((WAL_FOLDER, INTERNAL_FOLDER)) or bool(re.match(_TOPIC_FOLDER, start))
