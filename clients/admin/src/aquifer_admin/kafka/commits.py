"""Commits the position of `aquifer consume` to a consumer group, without joining the group."""

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    InvalidRequestError,
    RemoteResourceNotFoundError,
    UnavailableError,
)

from aquifer_admin.kafka.cluster import KafkaCluster, group_subject
from aquifer_admin.kafka.groups import SHARE, Group, new_group, read_groups, write_offsets

_COMMIT_S: Final = 2.0


class Commits:
    """Commits a group's offsets after their records are printed. Does nothing without a group."""

    def __init__(self, cluster: KafkaCluster, group: Group | None, topic: str) -> None:
        self._cluster = cluster
        self._group = group
        self._topic = topic
        self._pending: dict[int, int] = {}
        self._committed_at = time.monotonic()

    @property
    def has_group(self) -> bool:
        """Whether anything is committed."""
        return self._group is not None

    async def note(self, positions: Mapping[int, int]) -> None:
        """Records the next offset of each partition, and commits if the last commit is old enough.

        If the brokers are unavailable, the offsets are kept for the next commit.
        """
        self._pending |= positions
        if time.monotonic() - self._committed_at > _COMMIT_S:
            with suppress(UnavailableError):
                await self.commit()
            self._committed_at = time.monotonic()

    async def commit(self) -> None:
        """Commits what was noted."""
        if self._group and self._pending:
            offsets = {(self._topic, number): at for number, at in self._pending.items()}
            await write_offsets(self._cluster, self._group, offsets)
        self._pending.clear()


async def idle_group(cluster: KafkaCluster, group_id: str) -> Group:
    """Returns a group without members to commit offsets to, or an empty one if it does not exist.

    Raises:
        InvalidRequestError: it is a share group, or has members.
    """
    group = (await read_groups(cluster, [group_id]))[group_id]
    if isinstance(group, RemoteResourceNotFoundError):
        return new_group(group_id)
    if isinstance(group, AquiferError):
        raise group
    if group.kind == SHARE or group.is_active:
        cause = "is a share group" if group.kind == SHARE else "has members"
        raise InvalidRequestError(
            f"{group_subject(group_id)} {cause}; use another --group, or none"
        )
    return group
