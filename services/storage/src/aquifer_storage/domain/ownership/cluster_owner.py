"""The running cluster's side of its owner record.

The *owner record* is an object in the store that says which database owns a cluster. It identifies
the database by a metadata version, which only a rebuild raises by `RESTORE_VERSION_GAP`. Its
*holder* is the storage process that vouches that the cluster is running. A recovery sets a
*challenge* in the record, and a running cluster answers by clearing it. Once another database owns
the cluster, this process is *fenced* and stops writing.

An idle cluster only reads the record. It is written when the cluster starts or stops, and when a
recovery asks.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.cluster_metadata.recovery import RESTORE_VERSION_GAP
from aquifer_core.cluster_metadata.store_binding import OwnerState, SegmentOwner
from aquifer_core.errors import AquiferError, CorruptSegmentError, ErrorReason, PreconditionError
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import Clock
from cachetools import LRUCache

from aquifer_storage.domain.maintenance.metadata_view import MetadataView
from aquifer_storage.domain.ownership.records import OwnerRecord, OwnerRecords, StoredRecord
from aquifer_storage.domain.ownership.stored_clusters import StoredClusters

logger = structlog.get_logger(__name__)

_CACHED_TOPICS: Final = 100_000
TRUSTED_INTERVALS: Final = 2
"""Writes are permitted for this many check intervals after the record was read."""

_CLOSE_STEP_S: Final = 1.0
_VACANT: Final = "vacant"
"""The holder of a running cluster whose storage process has shut down."""


class ClusterOwner:
    """Keeps the owner record of the cluster that metadata describes.

    Attributes:
        fenced: cause and remedy, if this database does not own its cluster.
    """

    def __init__(
        self,
        records: OwnerRecords,
        metadata: MetadataView,
        clock: Clock,
        *,
        interval_s: float,
        clusters: StoredClusters,
    ) -> None:
        self._records = records
        self._metadata = metadata
        self._clock = clock
        self._interval_s = interval_s
        self._clusters = clusters
        # The name of this process when it is the record's holder.
        self._id = str(KafkaUuid.random())
        self._lock = asyncio.Lock()
        # Whether `refresh` has compared the record with metadata at least once.
        self._has_result = False
        # Metadata's last answer about the cluster: its id, its version, and whether it is running.
        self._state: OwnerState | None = None
        # The id of the cluster whose record names this process as its holder.
        self._held: str | None = None
        # After this time, the record must be read again before a write is permitted.
        self._trusted_until_s = 0.0
        # Topic id -> the owner to write into the manifests of the topic's segments.
        self._topics: LRUCache[KafkaUuid, SegmentOwner] = LRUCache(_CACHED_TOPICS)
        self.fenced: str | None = None

    async def require(self) -> None:
        """Raises unless this database owns its cluster.

        It relies on the last read of the owner record, and reads the record again if that read is
        too old.

        Raises:
            PreconditionError: The database does not own the cluster (STORE_MISMATCH).
            UnavailableError: The store is unavailable, or metadata has never answered.
        """
        if not self._has_result:
            await self.refresh()
        elif self._state is not None and self._clock.monotonic_s() > self._trusted_until_s:
            # A process that was frozen or cut off may have missed a recovery.
            await self._read(self._state)
        if self.fenced is not None:
            raise PreconditionError(self.fenced, reason=ErrorReason.STORE_MISMATCH)

    async def refresh(self) -> None:
        """Compares the owner record with metadata, and records whether the cluster is running.

        A new database is first told whether the store already belongs to other clusters.
        """
        async with self._lock:
            state = await self._metadata.owner()
            if state.is_new:
                stored_cluster_ids = await self._clusters.ids()
                is_used_by_others = (
                    bool(stored_cluster_ids) and state.cluster_id not in stored_cluster_ids
                )
                await self._metadata.admit(state.cluster_id, store_is_used=is_used_by_others)
                # A new cluster in the store of other clusters does not count as running.
                state = replace(
                    state, is_new=False, running=state.running and not is_used_by_others
                )
            if state != self._state:
                self._topics.clear()
            self._state = state
            # Stop vouching for a cluster that has stopped, or that metadata does not describe.
            if self._held and not (state.running and state.cluster_id == self._held):
                await self._release(self._held)
            stored_record = await self._read(state)
            self._has_result = True
            if state.running and self.fenced is None:
                await self._hold(state, stored_record)

    async def of_topic(self, topic_id: KafkaUuid) -> SegmentOwner | None:
        """Returns the owner to write into the manifests of a topic's segments.

        A topic that the cluster does not have is Apache Kafka's (`external`). Returns None if
        metadata fails.
        """
        if cached := self._topics.get(topic_id):
            return cached
        try:
            state = await self._metadata.owner(topic_id)
        except AquiferError as error:
            logger.warning("segment_owner_unknown", topic_id=str(topic_id), error=error.message)
            return None
        owner = SegmentOwner(cluster_id=state.cluster_id, external=not state.has_topic)
        self._topics[topic_id] = owner
        return owner

    async def close(self) -> None:
        """Gives up holding the owner record, because this process is shutting down.

        If metadata says that the cluster is still running, the holder becomes `_VACANT`, so that
        another storage process can take over. Otherwise the holder becomes "", which means that the
        cluster has stopped. Errors are ignored, because they only make a recovery wait longer.
        """
        if self._held is None:
            return
        successor = ""
        with suppress(AquiferError, TimeoutError):
            async with asyncio.timeout(_CLOSE_STEP_S):
                state = await self._metadata.owner()
            if state.running and state.cluster_id == self._held:
                successor = _VACANT
        with suppress(AquiferError, TimeoutError):
            async with asyncio.timeout(_CLOSE_STEP_S):
                await self._release(self._held, successor)

    async def _read(self, state: OwnerState) -> StoredRecord | None:
        """Reads and returns the owner record, and updates `fenced` from it.

        It may also write the record. After some rebuilds, the storage service has the task of
        making the new database the owner (`_may_claim`). A corrupt record fences the process.
        """
        started_s = self._clock.monotonic_s()
        stored: StoredRecord | None = None
        try:
            stored = await self._records.read(state.cluster_id)
            if stored is not None and self._may_claim(state, stored.record):
                await self._records.write(
                    state.cluster_id, OwnerRecord(version=state.version), stored
                )
                stored = await self._records.read(state.cluster_id)
            fenced = None if stored is None else _refusal(state, stored.record)
        except CorruptSegmentError as error:
            fenced = error.message
        # A concurrent refresh may have got a newer state, whose result must stand.
        if state is self._state:
            if fenced and not self.fenced:
                logger.error("cluster_not_owned", error=fenced)
            self.fenced = fenced
            self._trusted_until_s = started_s + TRUSTED_INTERVALS * self._interval_s
        return stored

    def _may_claim(self, state: OwnerState, record: OwnerRecord) -> bool:
        """Returns whether this process should make a rebuilt database the record's owner.

        All of these must hold:

        - The rebuild has left the claim to the storage service (`storage_claims`), because the
          caller of `RestoreCluster` does not claim the record itself.
        - The database is at least one rebuild newer than the record.
        - No other process vouches that the old cluster is running. This process may itself be the
          holder, from the time when it served the replaced database.
        """
        is_newer = state.version - record.version >= RESTORE_VERSION_GAP
        return state.storage_claims and is_newer and record.holder in ("", self._id)

    async def _hold(self, state: OwnerState, stored: StoredRecord | None) -> None:
        """Becomes the record's holder if it has none, or to answer a recovery's challenge.

        The record that it writes has no challenge, which tells the recovery that the cluster is
        running. An unchallenged record that has a holder is left alone.
        """
        if stored is not None and stored.record.challenged:
            # `state` may be older than the challenge, and the brokers may have stopped in between.
            # Ask metadata again, so that a legitimate recovery is not refused.
            current_state = await self._metadata.owner()
            if not current_state.running or current_state.cluster_id != state.cluster_id:
                return
            logger.warning("recovery_refused", cause="this cluster is running")
        elif stored is not None and stored.record.holder not in ("", _VACANT):
            return
        record = OwnerRecord(
            version=state.version if stored is None else stored.record.version,
            holder=self._id,
            interval_ms=round(self._interval_s * 1000),
        )
        self._held = state.cluster_id
        await self._records.write(state.cluster_id, record, stored)

    async def _release(self, cluster_id: str, successor: str = "") -> None:
        """Replaces this process as the holder with `successor`; "" means that the cluster has stopped.

        It changes the record only if this process is the holder. Another process might be using a
        copy of the database, which has no brokers and so looks stopped while the original runs.

        If the write loses a race, `_held` stays set, so that the next refresh retries.
        """
        with suppress(CorruptSegmentError):
            stored = await self._records.read(cluster_id)
            if stored is not None and stored.record.holder == self._id:
                stopped = replace(stored.record, holder=successor)
                if not await self._records.write(cluster_id, stopped, stored):
                    return
        self._held = None


def _refusal(state: OwnerState, record: OwnerRecord) -> str | None:
    """Returns the cause and remedy if the record belongs to another database, and otherwise None.

    Versions that differ by `RESTORE_VERSION_GAP` or more have a rebuild between them.
    """
    if record.version - state.version >= RESTORE_VERSION_GAP:
        return (
            f"cluster {state.cluster_id} was recovered into another database, so nothing is "
            "written or deleted from here. Shut this installation down. To return to it, stop the "
            "other one and run `aquifer metadata rebuild --apply` here"
        )
    if state.version - record.version >= RESTORE_VERSION_GAP:
        return (
            f"this database was rebuilt without taking over cluster {state.cluster_id}, so "
            "nothing is written or deleted. Unless this is a rehearsal, stop the brokers and "
            "repeat `aquifer metadata rebuild --apply`"
        )
    return None
