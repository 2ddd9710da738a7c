"""Writes the cluster manifests that requests to the metadata service wait for.

The metadata service acknowledges some changes only once the bucket has a manifest with them. It
gives one storage service at a time the *turn* to write that manifest. A storage service does this,
so that acknowledgements depend on no manager. Old manifests are listed and pruned in a separate
loop, so that the waiting requests are rarely delayed by that.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

from aquifer.metadata.v1 import awaited_manifest_service_pb2 as pb
from aquifer_client.cluster_manifests import export_manifest
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from aquifer_core.journal.store import MirrorObject
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.channel import Channel
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_storage.domain.cluster_manifests import ClusterManifests
from aquifer_storage.domain.journal_mirror import JournalMirrors

_CLAIM_S: Final = 8.0
_END_S: Final = 2.0
_PUT_S: Final = 10.0
_PUT_BYTES_PER_S: Final = 1 << 20
_RETRY_S: Final = 1.0
_PRUNING_PAUSE_S: Final = 5.0
_IDLE_S: Final = 24 * 3600.0


class AwaitedManifestWriter:
    """Asks the metadata service for turns, and writes a manifest in each.

    Its owner must enter the context managers in `loops` to start it.
    """

    def __init__(
        self,
        metadata: Channel,
        manifests: ClusterManifests,
        mirrors: JournalMirrors,
        require_identity: Callable[[], Awaitable[None]],
        is_store_down: Callable[[], bool],
    ) -> None:
        """Creates the writer and its loops.

        Args:
            metadata: The channel to the metadata service.
            manifests: The cluster manifests in the bucket.
            mirrors: The journal's mirrors in the bucket.
            require_identity: Raises unless this service may change the store.
            is_store_down: Whether the store is down for this replica, which then gives up its turns.
        """
        self._is_store_down = is_store_down
        self._metadata = MetadataServiceClient(metadata)
        self._manifests = manifests
        self._mirrors = mirrors
        self._require_identity = require_identity
        # By cluster id, the highest sequence number of a manifest that was seen in the bucket.
        self._sequences: dict[str, int] = {}
        # False while the bucket must be listed to bring `_sequences` up to date.
        self._has_current_listing = False
        # The cluster that has got a new manifest since the last pruning, if any.
        self._cluster_to_prune: str | None = None
        self._pruning = SupervisedLoop("pruning of manifests", self._prune, interval_s=_IDLE_S)
        self.loops: Final = (
            self._pruning,
            SupervisedLoop(
                "awaited manifests", self._take_turn, interval_s=0, backoff_max_s=_RETRY_S
            ),
        )

    async def _take_turn(self) -> None:
        """Waits a while for a turn. If it gets one, it writes the manifest and ends the turn.

        A failed turn is ended too, with the sequence number 0, so that another writer can take
        over.
        """
        claim = self._metadata.claim_manifest_turn.within(_CLAIM_S)
        async with claim.open(stored_sequences=self._sequences) as responses:
            cluster_ids = [turn.cluster_id async for turn in responses]
        for cluster_id in cluster_ids:  # There is one if this writer has got the turn, else none.
            end = pb.EndManifestTurnRequest(cluster_id=cluster_id)
            try:
                end.sequence = await self._write(cluster_id)
            except Exception:
                await self._metadata.end_manifest_turn.within(_END_S).send(end)
                raise
            await self._metadata.end_manifest_turn.within(_END_S).send(end)

    async def _write(self, cluster_id: str) -> int:
        """Exports a new manifest, stores it, and returns its sequence number.

        Returns 0 if another export has overtaken this one. Before storing the manifest, it waits
        until the journal's mirror in the bucket has caught up with it.
        """

        async def mirror_objects() -> list[MirrorObject]:
            return [name async for name in self._mirrors.objects(cluster_id)]

        if self._is_store_down():
            # Another replica would otherwise have to wait until this turn has expired.
            raise UnavailableError(
                "the store is down for this replica, which leaves the manifest to another"
            )
        async with _deadline(_PUT_S):
            await self._require_identity()
            if not self._has_current_listing:
                await self._list()
        stored_sequence = self._sequences.get(cluster_id, 0)
        exported = await export_manifest(
            self._metadata, cluster_id, stored_sequence, is_awaited=True
        )
        if exported is None:
            return 0
        if not exported.data:
            raise UnavailableError("the cluster manifest is too large; see `aquifer status`")
        await exported.await_mirror(mirror_objects, SystemClock())
        sequence = exported.summary.sequence
        # If the write fails, or this manifest exists already, the bucket may have manifests that
        # this process has not seen. The next turn must then list them again.
        self._has_current_listing = False
        async with _deadline(_PUT_S + len(exported.data) / _PUT_BYTES_PER_S):
            is_created = await self._manifests.create(cluster_id, sequence, exported.data)
            self._has_current_listing = is_created
        if not is_created:
            return 0
        self._note(cluster_id, sequence)
        self._cluster_to_prune = cluster_id
        self._pruning.wake()
        return sequence

    async def _prune(self) -> None:
        """Deletes a cluster's surplus manifests, a short while after one was written.

        It also lists the manifests at startup. Each claim of a turn then sends their sequence
        numbers, from which the metadata service notices if its database is older than the bucket.
        """
        if not self._has_current_listing:
            await self._list()
        if self._cluster_to_prune is not None:
            await asyncio.sleep(_PRUNING_PAUSE_S)
            cluster_id, self._cluster_to_prune = self._cluster_to_prune, None
            await self._require_identity()
            self._note(cluster_id, await self._manifests.prune(cluster_id))

    async def _list(self) -> None:
        for manifest in await self._manifests.stored():
            self._note(manifest.cluster_id, manifest.sequence)
        self._has_current_listing = True

    def _note(self, cluster_id: str, sequence: int) -> None:
        self._sequences[cluster_id] = max(sequence, self._sequences.get(cluster_id, 0))


@asynccontextmanager
async def _deadline(timeout_s: float) -> AsyncIterator[None]:
    """Limits a wait for the store to `timeout_s`, and then raises `DeadlineExceededError`.

    The store's client would wait longer, and no other manifest is written during a turn.
    """
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise DeadlineExceededError(
            f"the store has not taken the cluster manifest within {timeout_s:.0f} s"
        ) from None
