"""A read replica is a cluster that serves the tiered records of another one, its source."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.ids import KafkaUuid

READ_REPLICA_OF: Final = "aquifer.read.replica.of"
"""The broker setting, and the internal config that marks a replica's topics. Both name the source."""
READ_REPLICA_FEATURE: Final = "read-replica"
READ_REPLICA_HEADER: Final = "aquifer-read-replica"
"""Marks the request of a read replica, which wants no more rights than that role has."""


class SourceTopic(NamedTuple):
    """A tiered topic of the source.

    `leader_epoch` is the highest in its segments, and `is_protected` is None if the source cannot
    say.
    """

    topic_id: KafkaUuid
    name: str
    partitions: int
    leader_epoch: int = 0
    is_protected: bool | None = None


class SourceTopics(NamedTuple):
    """The tiered topics of a cluster."""

    cluster_id: str
    is_apache_kafka: bool
    topics: tuple[SourceTopic, ...]


class SourceRange(NamedTuple):
    """The offsets of a source partition that are tiered, and that its leader would return.

    `end_offset` is exclusive.

    `next_epoch` is an epoch that is known to begin at `end_offset`, so that tiered records from
    there on were given up, or else -1.

    Attributes:
        is_known: False if the source's database cannot describe the partition. The offsets then
            show only whether it has segments.
        leader_epoch: The epoch of the latest known leader; -1 if there is none.
        later_epochs: The leader's epochs after `last_epoch`, ascending, as pairs of epoch and start
            offset.
    """

    start_offset: int
    end_offset: int
    last_epoch: int = -1
    next_epoch: int = -1
    max_timestamp_ms: int = -1
    gaps: tuple[Gap, ...] = ()
    is_known: bool = True
    leader_epoch: int = -1
    later_epochs: tuple[tuple[int, int], ...] = ()


class SourceChanges(NamedTuple):
    """The partitions whose range may have changed since a cursor, and the next cursor.

    None stands for all partitions.
    """

    cursor: int
    partitions: tuple[tuple[KafkaUuid, int], ...] | None


class EpochFloor(NamedTuple):
    """The lowest leader epoch that a partition may have."""

    topic_id: KafkaUuid
    partition: int
    leader_epoch: int


def is_replica_topic(configs: Mapping[str, str]) -> bool:
    """Whether these are the configs of a read replica's topic."""
    return READ_REPLICA_OF in configs


def read_only_text(source: str) -> str:
    """Why a read replica refuses records and changes of topics."""
    return f"this cluster is a read replica of cluster {source} and cannot be changed; send the request to that cluster"
