"""Offset writes fenced by group coordinator ownership."""

from collections.abc import Awaitable, Sequence
from typing import Final

from aquifer_core.cluster_metadata.offset_expiry import OffsetExpiry
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.errors import (
    ConcurrentUpdateError,
    ErrorReason,
    PreconditionError,
    UnavailableError,
)
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.ports import OffsetStore
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.group_placement import GroupRefusedError

_VIEW_WAIT_S: Final = 5.0


class CoordinatedOffsets:
    """Offset writes that the metadata service refuses once another broker may have coordinated the group.

    Each carries a `Coordination`: this broker's epoch and the version of its cluster view. If a
    broker has registered since that version, nothing is written, and the method waits until the
    view has caught up.

    Every method raises GroupRefusedError if this broker's lease has expired; nothing was written.
    UnavailableError or TimeoutError means that the outcome is unknown, or that the view did not
    catch up with new registrations in time.
    """

    def __init__(self, *, offsets: OffsetStore, view: ClusterView) -> None:
        self._offsets = offsets
        self._view = view

    async def commit(
        self, group_id: str, offsets: Sequence[GroupOffset], coordination: Coordination
    ) -> bool:
        """Stores offsets atomically. False if brokers have registered since; the caller must validate again."""
        return await self._written(self._offsets.commit_offsets(group_id, offsets, coordination))

    async def delete(
        self,
        group_id: str,
        partitions: Sequence[tuple[str, int]] | None,
        coordination: Coordination,
    ) -> None:
        """Deletes the given offsets, or all of the group's for None.

        Raises:
            UnavailableError: Brokers have registered since `coordination`, so the caller must
                validate again.
        """
        if partitions is not None and not partitions:
            return  # The store would take an empty list for the whole group.
        if not await self._written(
            self._offsets.delete_offsets(group_id, partitions, coordination)
        ):
            raise UnavailableError("the set of brokers changed; retry")

    async def expire(self, group_id: str, expiry: OffsetExpiry, coordination: Coordination) -> int:
        """Expires a group's offsets, and returns how many were deleted; 0 if brokers have registered since."""
        deleted = 0

        async def write() -> None:
            nonlocal deleted
            deleted = await self._offsets.expire_offsets(group_id, expiry, coordination)

        await self._written(write())
        return deleted

    async def _written(self, write: Awaitable[None]) -> bool:
        """Awaits a write, and returns whether it was applied.

        The service refuses the write if this broker's view lacks a newly registered broker. The
        method then waits until the view has caught up, and returns False.
        """
        try:
            await write
        except PreconditionError as error:
            if error.reason is ErrorReason.STALE_BROKER_EPOCH:
                raise GroupRefusedError(ErrorCode.not_coordinator) from error
            raise
        except ConcurrentUpdateError as error:
            await self._await_current_view(error)
            return False
        return True

    async def _await_current_view(self, error: ConcurrentUpdateError) -> None:
        """Waits until the view has the cluster version that `error` names."""
        version = error.metadata.get("clusterVersion")
        if version is None:
            raise UnavailableError(error.message) from error
        wanted = int(version)
        if not await self._view.wait_until(lambda: self._view.version >= wanted, _VIEW_WAIT_S):
            raise TimeoutError(
                f"cluster version {wanted} was not received within {_VIEW_WAIT_S:g} s"
            ) from error
