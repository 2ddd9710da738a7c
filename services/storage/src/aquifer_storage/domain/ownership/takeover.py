"""A recovery's side of an owner record: it proves that the cluster has stopped, then claims it.

The *owner record* is an object in the store that says, by a metadata version, which database owns a
cluster. Its *holder* is the storage process that vouches that the cluster is running. The recovery
sets a *challenge* in the record, which a running cluster clears. The proof is an unanswered
challenge, timed by this process alone, so no clocks are compared.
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
        """Waits until the cluster is known not to be running, and returns the record's version.

        If the record has a holder, it sets a challenge and polls the record. A holder stops writing
        `TRUSTED_INTERVALS` check intervals after it last read the record. So if the challenge is
        still unanswered one interval after that, the holder is removed.

        Returns 0 if there is no record, or if this service is read-only.

        Raises:
            PreconditionError: The cluster has answered the challenge, so it is running.
        """
        if self.read_only:
            return 0
        await self._refresh_owner()
        answer_deadline_s: float | None = None
        while True:
            read_at_s = self._clock.monotonic_s()
            stored = await self._records.read(cluster_id)
            if stored is None:
                return 0
            record = stored.record
            if not record.holder:
                return record.version
            if answer_deadline_s is None:
                # Start the wait once a challenge is in the record, whoever has set it.
                challenge = replace(record, challenged=True)
                if record.challenged or await self._records.write(cluster_id, challenge, stored):
                    wait_s = (TRUSTED_INTERVALS + 1) * record.interval_ms / 1000
                    answer_deadline_s = self._clock.monotonic_s() + wait_s
            elif not record.challenged:
                raise _refused(f"cluster {cluster_id} is running on this bucket")
            elif read_at_s >= answer_deadline_s:
                # Remove the holder. The next poll shows whether this conditional write succeeded.
                await self._records.write(cluster_id, OwnerRecord(version=record.version), stored)
            await asyncio.sleep(_POLL_S)

    async def claim(self, cluster_id: str, version: int) -> None:
        """Records the restored database, which has metadata version `version`, as the cluster's owner.

        The record must be absent, or have no holder and belong to an earlier database. Each rebuild
        raises the version by `RESTORE_VERSION_GAP`.

        Raises:
            PreconditionError: The cluster was started or recovered since `await_stopped`.
        """
        if self.read_only:
            return
        stored = await self._records.read(cluster_id)
        is_free = stored is None or (
            not stored.record.holder and version - stored.record.version >= RESTORE_VERSION_GAP
        )
        claim = OwnerRecord(version=version)
        is_claimed = is_free and await self._records.write(cluster_id, claim, stored)
        if not is_claimed:
            raise _refused(f"cluster {cluster_id} was started or recovered during this rebuild")
        await self._refresh_owner()

    async def _refresh_owner(self) -> None:
        """Makes this process's `ClusterOwner` read the record again, since it may be the holder.

        An error is ignored, because its next periodic check does the same.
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
