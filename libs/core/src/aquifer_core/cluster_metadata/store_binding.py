"""The link between metadata and the object store that it describes."""

from dataclasses import dataclass
from enum import StrEnum


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreBinding:
    """The store that metadata describes.

    Attributes:
        store_id: the id in the store's marker object. Empty if an operator has approved whatever
            store is at `location`.
        location: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX` or
            `file://ROOT/PREFIX`.
    """

    store_id: str
    location: str


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerState:
    """The cluster that a database describes. `DescribeOwnerResponse` in the `.proto` files documents the fields."""

    cluster_id: str
    version: int
    running: bool
    has_topic: bool = False
    storage_claims: bool = False
    is_new: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentOwner:
    """Who copied a segment.

    Attributes:
        cluster_id: of the database that recorded the copy.
        external: the topic did not belong to that cluster's broker nodes, but to Apache Kafka.
        restored_for: the Apache Kafka cluster for whose read replicas it was restored from the trash, if any.
        restored_from: with `restored_for`, the id of the topic that had deleted it.
    """

    cluster_id: str
    external: bool = False
    restored_for: str = ""
    restored_from: str = ""


class Safeguard(StrEnum):
    """What every process that changes a store must have, once one of them has had it."""

    KEY_RING = "key-ring"
    SSE = "sse"
    METADATA = "metadata"
