"""Durable state of classic groups, consumer groups (KIP-848) and share groups (KIP-932)."""

import base64
import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import cramjam

from aquifer_core.cluster_metadata.topology import Coordination
from aquifer_core.ids import KafkaUuid

__all__ = [
    "GROUP_CONFIG_PREFIX",
    "DeliveryRange",
    "GroupStateStore",
    "ShareState",
    "StoredGroup",
    "pack_text",
    "unpack_text",
]

GROUP_CONFIG_PREFIX: Final = "group/"
"""Group configs are dynamic broker configs named by this prefix and the percent-encoded group id."""


class StoredGroup(NamedTuple):
    """A group's members and assignments, as JSON from brokers. Version 0 means no such group."""

    version: int = 0
    document: str = ""

    @property
    def is_in_use(self) -> bool:
        """Whether the group has members, or is a share group.

        A large document holds its fields in compressed form, under `packed`. Only a group with
        members gets that large, so it counts as in use without being decompressed.
        """
        group = json.loads(self.document or "{}")
        if group.get("type") == "share":
            return True
        # A classic group's fields are nested under `classic`.
        parts = (group, group.get("classic", {}))
        return any(part.get("members") or part.get("packed") for part in parts)


def pack_text(text: str) -> str:
    """Compresses a large document with zstd, whose window spans the subscriptions of several members."""
    return base64.b64encode(bytes(cramjam.zstd.compress(text.encode(), level=3))).decode()


def unpack_text(packed: str) -> str:
    """The inverse of `pack_text`."""
    return bytes(cramjam.zstd.decompress(base64.b64decode(packed))).decode()


class DeliveryRange(NamedTuple):
    """Consecutive offsets, inclusive, with the same delivery history."""

    first_offset: int
    last_offset: int
    delivery_count: int
    complete: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareState:
    """A share group's progress in one partition.

    Attributes:
        start_offset: Delivery is complete below it; -1 until the first fetch.
        ranges: Contiguous from `start_offset`.
    """

    topic_id: KafkaUuid
    partition: int
    start_offset: int = -1
    ranges: tuple[DeliveryRange, ...] = ()


class GroupStateStore(Protocol):
    """The operations of GroupStateService, whose contract lists the errors. All are idempotent."""

    async def group_ids(self) -> list[str]:
        """Lists the stored groups."""

    async def get(self, group_id: str) -> StoredGroup:
        """Reads a group."""

    async def put(
        self, group_id: str, group: StoredGroup, expected_version: int, coordination: Coordination
    ) -> None:
        """Replaces a group; version 0 deletes it with its share state."""

    async def shares(self, group_id: str) -> list[ShareState]:
        """Lists a group's share state."""

    async def reset_shares(
        self, group_id: str, states: Sequence[ShareState], coordination: Coordination
    ) -> None:
        """Replaces share state and fences its writers; a start offset of -1 deletes it."""

    async def claim_share(
        self, group_id: str, topic_id: KafkaUuid, partition: int, leader_epoch: int, token: int
    ) -> ShareState:
        """Makes the holder of `token` the only writer of a share partition and returns its state.

        A partition that was added after the group first had state for the topic starts at offset 0.
        """

    async def write_share(
        self, group_id: str, state: ShareState, token: int, sequence: int, *, is_first: bool = False
    ) -> None:
        """Stores share state, unless the claim of `token` has ended or a higher `sequence` is stored.

        `is_first` marks the first write under a claim. Its response waits until no rebuild of the
        database would undo the write.
        """
