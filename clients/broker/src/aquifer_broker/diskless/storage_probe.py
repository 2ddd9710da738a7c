"""Tests whether a broker can upload WAL files."""

import asyncio
import secrets
from collections.abc import Mapping

from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.formats.batches.filler import filler
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.cluster.topic_kind import Sequencer, kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.store import PatientStore


def probe_sections(partition: TopicIdPartition) -> list[WalSection]:
    """The content of a tiny file, which is deleted like any file that was never committed."""
    return [WalSection(partition, [filler(range(1), 0).data])]


async def probe_storage(
    node_id: int, view: ClusterView, stores: Mapping[Sequencer, PatientStore]
) -> None:
    """Tests the store by uploading a tiny WAL file, and clears the stores' failures if that works.

    The probe may queue behind the broker's other uploads, so the success of any of those ends the
    test too. Nothing is uploaded if the cluster has no diskless topic.

    Raises:
        AquiferError: The probe's upload failed.
    """
    diskless = (topic for topic in view.topics.values() if kind_of(topic.configs).is_diskless)
    if (topic := next(diskless, None)) is not None:
        store = stores[kind_of(topic.configs).sequencer]
        file = WalFileId(view.wal_epoch, node_id, max(view.broker_epoch, 0), secrets.randbits(61))
        # `direct` is the store without retries.
        probe = asyncio.create_task(store.direct.put(file, probe_sections(topic.id_of(0))))
        other_uploads = [each.next_upload() for each in stores.values()]
        try:
            await asyncio.wait([probe, *other_uploads], return_when=asyncio.FIRST_COMPLETED)
        finally:
            probe.cancel()
            await asyncio.gather(probe, return_exceptions=True)
        if not probe.cancelled():  # It was cancelled if another upload succeeded first.
            probe.result()  # Raises the probe's error, if any.
    for store in stores.values():
        store.note_success()
