"""The vocabulary of the trash, which keeps deleted segments and topics for a grace period."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

TRASH_ENABLE: Final = "aquifer.trash.enable"
"""The topic config by which a topic opts out."""
REBUILT: Final = "rebuilt"
"""The first word of the reasons that a rebuild gives. It is stored in the history of segments, so
it must not change.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashRules:
    """Which topics have a trash.

    Attributes:
        grace_ms: The cluster's grace period; 0 if deletions are final.
        final_topics: Matches the whole names of topics that opt out.
    """

    grace_ms: int = 0
    final_topics: str = ""

    def grace_ms_of(self, name: str, configs: Mapping[str, str]) -> int:
        """Returns the grace period of what is deleted from a topic now."""
        if configs.get(TRASH_ENABLE, "").strip().lower() == "false":
            return 0
        return 0 if re.fullmatch(self.final_topics, name) else self.grace_ms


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
    """What a storage service does with a segment that it is asked to delete: keep it in the trash
    for `keep_ms`, or erase it if that is 0.
    """

    keep_ms: int = 0
    reason: str = TrashReason.UNKNOWN
    cluster_id: str = ""
    grace_ms: int = 0
    is_topic_erased: bool = False
