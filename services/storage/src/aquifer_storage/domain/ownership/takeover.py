"""A recovery's side of an owner record: it proves that the cluster has stopped, then claims it.

The proof is an unanswered challenge, timed by this process alone, so no clocks are compared.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.recovery import RESTORE_VERSION_GAP
from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError
from aquifer_core.ports import Clock

from aquifer_storage.domain.ownership.cluster_owner import TRUSTED_INTERVALS, ClusterOwner
from aquifer_storage.domain.ownership.records import OwnerRecord, OwnerRecords

_POLL_S: Final = 0.25


class Takeover:
    """Hands a cluster to a restored database.

    A read-only service cannot harm the cluster, so it neither asks nor claims.
    """

    def __init__(
        self,
        records: OwnerRecords,
        clock: Clock,
        *,
        owner: ClusterOwner | None = None,
        read_only: bool = False,
    ) -> None:
        self._records = records
        self._clock = clock
        self._owner = owner
        self.read_only = read_only

    async def await_stopped(self, cluster_id: str) -> int:
        """Returns the version in the record, or 0, once the cluster is known not to be running.

        Raises:
            PreconditionError: it is running.
        """
        if self.read_only:
            return 0
        await self._refresh_owner()
        silent_at_s: float | None = None
        while True:
            asked_s = self._clock.monotonic_s()
            stored = await self._records.read(cluster_id)
            if stored is None:
                return 0
            record = stored.record
            if not record.holder:
                return record.version
            if silent_at_s is None:
                challenge = replace(record, challenged=True)
                if record.challenged or await self._records.write(cluster_id, challenge, stored):
                    wait_s = (TRUSTED_INTERVALS + 1) * record.interval_ms / 1000
                    silent_at_s = self._clock.monotonic_s() + wait_s
            elif not record.challenged:
                raise _refused(f"cluster {cluster_id} is running on this bucket")
            elif asked_s >= silent_at_s:
                await self._records.write(cluster_id, OwnerRecord(version=record.version), stored)
            await asyncio.sleep(_POLL_S)

    async def claim(self, cluster_id: str, version: int) -> None:
        """Records the restored database as the owner.

        Raises:
            PreconditionError: the cluster was started or recovered since `await_stopped`.
        """
        if self.read_only:
            return
        stored = await self._records.read(cluster_id)
        is_free = stored is None or (
            not stored.record.holder and version - stored.record.version >= RESTORE_VERSION_GAP
        )
        if not (
            is_free and await self._records.write(cluster_id, OwnerRecord(version=version), stored)
        ):
            raise _refused(f"cluster {cluster_id} was started or recovered during this rebuild")
        await self._refresh_owner()

    async def _refresh_owner(self) -> None:
        """Refreshes this process's view, since it may be the holder.

        After a failure, its next periodic check does so.
        """
        if self._owner is not None:
            with suppress(AquiferError):
                await self._owner.refresh()


def _refused(cause: str) -> PreconditionError:
    return PreconditionError(
        f"{cause}. Stop its brokers (for Apache Kafka, its storage services) and repeat."
        " To rehearse a recovery, set AQUIFER_STORAGE_READ_ONLY=true (docs/operate/recovery.md)",
        reason=ErrorReason.STORE_MISMATCH,
    )
