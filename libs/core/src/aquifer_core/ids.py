"""Identifiers: Kafka's uuids, partitions and remote log segments."""

import base64
import binascii
import os
from dataclasses import dataclass
from functools import lru_cache
from typing import ClassVar, Self

from aquifer_core.errors import InvalidRequestError

_UUID_BYTES = 16
_UUID_TEXT_LENGTH = 22


# A message names the same topic once for each partition.
@lru_cache(maxsize=1024)
def _decoded(text: str) -> bytes:
    return base64.b64decode(text + "==", altchars=b"-_", validate=True)


@lru_cache(maxsize=1024)
def _encoded(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode("ascii")


@dataclass(frozen=True, slots=True, order=True)
class KafkaUuid:
    """A 128-bit id whose text form is URL-safe base64 without padding, 22 characters.

    Source: `org.apache.kafka.common.Uuid`.
    """

    raw: bytes

    ZERO: ClassVar[KafkaUuid]

    def __post_init__(self) -> None:
        if len(self.raw) != _UUID_BYTES:
            raise InvalidRequestError(f"a uuid has 16 bytes, this one has {len(self.raw)}")

    @classmethod
    def random(cls) -> Self:
        """A random id. As in Kafka, it never starts with a dash, which tools would parse as a flag."""
        while True:
            raw = bytearray(os.urandom(_UUID_BYTES))
            # The version and variant bits of a random (version 4) UUID.
            raw[6] = (raw[6] & 0x0F) | 0x40
            raw[8] = (raw[8] & 0x3F) | 0x80
            made = cls(bytes(raw))
            if not str(made).startswith("-") and any(raw):
                return made

    @classmethod
    def parse(cls, text: str) -> Self:
        """Reads the 22-character form.

        Raises:
            InvalidRequestError: the text is not 22 characters of URL-safe base64.
        """
        if len(text) != _UUID_TEXT_LENGTH:
            raise InvalidRequestError(
                f"{text!r} is not a uuid: expected 22 characters of URL-safe base64"
            )
        try:
            return cls(_decoded(text))
        except (binascii.Error, ValueError) as error:
            raise InvalidRequestError(f"{text!r} is not a uuid: {error}") from error

    def __str__(self) -> str:
        return _encoded(bytes(self.raw))


KafkaUuid.ZERO = KafkaUuid(bytes(_UUID_BYTES))


@dataclass(frozen=True, slots=True, order=True)
class TopicIdPartition:
    """A partition of one incarnation of a topic: a topic created again under its old name has another id."""

    topic_id: KafkaUuid
    topic: str
    partition: int

    def __post_init__(self) -> None:
        if self.partition < 0:
            raise InvalidRequestError(f"partition {self.partition} of {self.topic!r} is negative")

    def __hash__(self) -> int:
        # Faster than the generated method, which calls that of the id.
        return hash((self.topic_id.raw, self.partition))

    def __str__(self) -> str:
        return f"{self.topic_id}:{self.topic}-{self.partition}"


_shared_uuid = lru_cache(maxsize=1 << 12)(KafkaUuid)


@lru_cache(maxsize=1 << 15)
def shared_partition(topic_id: bytes, topic: str, partition: int) -> TopicIdPartition:
    """Returns a cached `TopicIdPartition`, for code that names a partition for every batch.

    The caller must have checked the length of `topic`.
    """
    return TopicIdPartition(_shared_uuid(topic_id), topic, partition)


@dataclass(frozen=True, slots=True, order=True)
class RemoteLogSegmentId:
    """Identifies one copy of a log segment. Each copy attempt gets a new id."""

    topic_id_partition: TopicIdPartition
    id: KafkaUuid

    @classmethod
    def generate(cls, topic_id_partition: TopicIdPartition) -> Self:
        """A new id for the next copy attempt."""
        return cls(topic_id_partition, KafkaUuid.random())

    def __str__(self) -> str:
        return f"{self.topic_id_partition}/{self.id}"
