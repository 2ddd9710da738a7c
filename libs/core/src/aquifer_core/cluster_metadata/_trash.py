"""The vocabulary of the trash, which keeps deleted segments and topics for a grace period."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

TRASH_ENABLE: Final = "aquifer.trash.enable"
"""The topic config by which a topic opts out."""


class TrashReason(StrEnum):
    """Why a segment is in the trash. The values are part of object keys."""

    RETENTION_TIME = "retention_time"
    RETENTION_SIZE = "retention_size"
    BELOW_LOG_START = "below_log_start"
    NOT_IN_LINEAGE = "not_in_lineage"
    TIERING_DISABLED = "tiering_disabled"
    PARTITION_DELETED = "partition_deleted"
    APACHE_KAFKA = "apache_kafka"
    REBUILD = "rebuild"
    SCRUB = "scrub"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Disposal:
    """What a storage service does with a segment that it is asked to delete: keep it in the trash for `keep_ms`, or erase it if that is 0."""

    keep_ms: int = 0
    reason: str = TrashReason.UNKNOWN
    cluster_id: str = ""
    grace_ms: int = 0
