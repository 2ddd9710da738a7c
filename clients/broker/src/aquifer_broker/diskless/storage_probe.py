"""Tests whether a broker can upload WAL files."""

import secrets

from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.config.topic import is_coordinated
from aquifer_core.formats.batches.filler import filler

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.store import PatientStore
from aquifer_broker.diskless.zones import is_diskless


async def probe_storage(
    node_id: int, view: ClusterView, *, leader_based: PatientStore, coordinated: PatientStore
) -> None:
    """Uploads a tiny file for some diskless partition. It is deleted like any file that was never committed.

    Raises:
        AquiferError: The upload failed.
    """
    if (topic := next(filter(is_diskless, view.topics.values()), None)) is not None:
        store = coordinated if is_coordinated(topic.configs) else leader_based
        file = WalFileId(view.wal_epoch, node_id, max(view.broker_epoch, 0), secrets.randbits(62))
        await store.direct.put(file, [WalSection(topic.id_of(0), [filler(range(1), 0).data])])
    leader_based.note_success()
    coordinated.note_success()
