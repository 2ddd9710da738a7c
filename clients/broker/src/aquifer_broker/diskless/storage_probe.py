"""Tests whether a broker can upload WAL files."""

import secrets
from collections.abc import Mapping

from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.formats.batches.filler import filler

from aquifer_broker.cluster.topic_kind import Sequencer, kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.store import PatientStore


async def probe_storage(
    node_id: int, view: ClusterView, stores: Mapping[Sequencer, PatientStore]
) -> None:
    """Uploads a tiny file for some diskless partition. It is deleted like any file that was never committed.

    Raises:
        AquiferError: The upload failed.
    """
    diskless = (topic for topic in view.topics.values() if kind_of(topic.configs).is_diskless)
    if (topic := next(diskless, None)) is not None:
        store = stores[kind_of(topic.configs).sequencer]
        file = WalFileId(view.wal_epoch, node_id, max(view.broker_epoch, 0), secrets.randbits(61))
        await store.direct.put(file, [WalSection(topic.id_of(0), [filler(range(1), 0).data])])
    for store in stores.values():
        store.note_success()
