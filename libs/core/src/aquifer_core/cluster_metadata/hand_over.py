"""The object with which a leader hands the logs of a converted topic over to the journal.

A conversion turns a topic into a coordinated one, and ends by *sealing* its logs against writes.
The hand-over is stored before the leader's final report, and so before any replica is deleted or
the journal acknowledges a record. It does not prove that the conversion ended, but all that it says
is true either way.
"""

import gzip
import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from aquifer_core.errors import AquiferError, CorruptDataError
from aquifer_core.ids import KafkaUuid, TopicIdPartition

_FORMAT: Final = 1
_MAX_JSON_BYTES: Final = 16 << 20
_GZIP: Final = 16 + zlib.MAX_WBITS


class SealedLog(NamedTuple):
    """A partition whose records from `start_offset` up to `end_offset`, exclusive, were seen in the store."""

    partition: int
    leader_epoch: int
    start_offset: int
    end_offset: int


@dataclass(frozen=True, slots=True, kw_only=True)
class HandOver:
    """The sealed logs of some partitions of one topic, with the topic's configs.

    Attributes:
        version: The version of the cluster metadata in which the topic had `configs`.
    """

    version: int
    topic_id: KafkaUuid
    topic: str
    configs: Mapping[str, str]
    logs: Sequence[SealedLog]

    def encode(self) -> bytes:
        """Returns gzip-compressed JSON."""
        document = {
            "format": _FORMAT,
            "version": self.version,
            "topic_id": str(self.topic_id),
            "topic": self.topic,
            "configs": dict(self.configs),
            "logs": [log._asdict() for log in self.logs],
        }
        return gzip.compress(json.dumps(document).encode(), mtime=0)

    @classmethod
    def decode(cls, data: bytes) -> HandOver:
        """Parses a stored hand-over.

        Raises:
            CorruptDataError: The checksum or the content is invalid, or a newer release wrote it.
        """
        try:
            stream = zlib.decompressobj(_GZIP)
            document = json.loads(stream.decompress(data, _MAX_JSON_BYTES))
            # The stream has not reached its end if the data is cut off, or exceeds the size limit.
            if not stream.eof or document["format"] > _FORMAT:
                raise ValueError("it is incomplete, or of a newer release")
            return cls(
                version=int(document["version"]),
                topic_id=KafkaUuid.parse(document["topic_id"]),
                topic=str(document["topic"]),
                configs={key: str(value) for key, value in dict(document["configs"]).items()},
                logs=[
                    SealedLog(*(int(log[name]) for name in SealedLog._fields))
                    for log in document["logs"]
                ],
            )
        except (zlib.error, ValueError, LookupError, TypeError, AquiferError) as error:
            raise CorruptDataError(f"the hand-over of a conversion is corrupt: {error}") from error


def latest_logs(hand_overs: Iterable[HandOver]) -> dict[TopicIdPartition, SealedLog]:
    """Returns the latest sealed log of each partition in some hand-overs.

    A conversion may take several attempts, so a partition can appear in several hand-overs. The
    hand-over with the highest `version` counts. If the versions are equal, the log with the higher
    leader epoch and offsets counts, because these only rise within one version.
    """
    logs = [(hand_over, log) for hand_over in hand_overs for log in hand_over.logs]
    # A partition's latest log sorts last, and so replaces its earlier ones in the dictionary.
    logs.sort(key=lambda pair: (pair[0].version, pair[1]))
    return {
        TopicIdPartition(hand_over.topic_id, hand_over.topic, log.partition): log
        for hand_over, log in logs
    }
