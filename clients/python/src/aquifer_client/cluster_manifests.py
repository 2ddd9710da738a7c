"""Calls that several services make to export the cluster manifest or to wait for it.

The cluster manifest is a snapshot of topics, configs and group offsets in the bucket, from which a
lost database is rebuilt. The *mirror* is the bucket's copy of each shard's journal. A *round* is
the journal entries of one database commit, and has a sequence number.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, NamedTuple

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as pb
from aquifer_core.cluster_metadata.recovery import join_manifest
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.journal.store import MirrorObject
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.channel import Channel

from aquifer_client.services.metadata import MetadataServiceClient

_MIRROR_WAITS_S: Final = (0.3, 0.7, 1.0, 3.0, 0.0)
_EXPORT_S: Final = 600.0
_AWAIT_S: Final = 11.0
_MAX_BATCH: Final = 100_000


class ExportedManifest(NamedTuple):
    """An exported cluster manifest.

    Attributes:
        summary: The first message of the export.
        data: The manifest; empty if it is unchanged or too large.
    """

    summary: pb.ExportManifestResponse
    data: bytes

    async def await_mirror(
        self, list_objects: Callable[[], Awaitable[Iterable[MirrorObject]]], clock: Clock
    ) -> None:
        """Waits until the mirror has the transaction markers that committed the manifest's group offsets.

        The summary names the round that each shard must have mirrored; 0 means none. This is rule
        J9 in docs/internals/coordinator.md.

        Raises:
            UnavailableError: The mirror still lacks a round after five seconds.
        """
        required_rounds = {
            FIRST_SHARD: self.summary.journal_sequence,
            **self.summary.other_journal_sequences,
        }
        awaited = {shard: sequence for shard, sequence in required_rounds.items() if sequence}
        for wait_s in _MIRROR_WAITS_S:
            if awaited:
                for mirror_object in await list_objects():
                    awaited_round = awaited.get(mirror_object.shard)
                    if awaited_round is not None and mirror_object.last_sequence >= awaited_round:
                        del awaited[mirror_object.shard]
            if not awaited:
                return
            await clock.sleep(wait_s)
        shard, sequence = min(awaited.items())
        raise UnavailableError(
            f"the cluster manifest waits for round {sequence} of the journal to be mirrored, in shard {shard};"
            " start a batch coordinator"
        )


async def export_manifest(
    metadata: MetadataServiceClient,
    cluster_id: str,
    stored_sequence: int,
    *,
    skip_unchanged: bool = False,
    is_awaited: bool = False,
) -> ExportedManifest | None:
    """Has the metadata service export the cluster manifest. Returns None if there is nothing to store.

    Args:
        stored_sequence: The highest sequence number of the cluster's manifests in the bucket; 0 for
            none.
        skip_unchanged: Return a summary without data if the stored manifest is current.
        is_awaited: Requests wait for this manifest, so it is exported even if the cluster has no
            topic.
    """
    export = metadata.export_manifest.within(_EXPORT_S)
    async with export.open(
        cluster_id=cluster_id,
        stored_sequence=stored_sequence,
        skip_unchanged=skip_unchanged,
        is_awaited=is_awaited,
        accepts_summary=True,
        accepts_shards=True,
    ) as responses:
        first, data = await join_manifest(responses)
    return None if first is None else ExportedManifest(first, data)


class ManifestWaits:
    """Calls `AwaitManifest`. Concurrent callers share two calls at most."""

    def __init__(self, channel: Channel) -> None:
        self._metadata = MetadataServiceClient(channel)
        self._calls: RequestBatcher[None, None] = RequestBatcher(
            self._call, most_at_once=2, most_together=_MAX_BATCH
        )

    async def wait(self) -> None:
        """Returns once the bucket has every change that was committed before the call."""
        await self._calls.answer(None)

    async def _call(self, callers: Sequence[None]) -> Sequence[None]:
        await self._metadata.await_manifest.within(_AWAIT_S)()
        return callers
