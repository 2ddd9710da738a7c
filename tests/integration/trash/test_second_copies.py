"""The trash has two copies of some offsets, and the later one has a filler in place of a batch."""

from dataclasses import replace

import builders
import pytest
from aquifer_client import GrpcRemoteStorageManager
from aquifer_core.formats.batches.filler import filler
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.producers.state import ProducerState

pytestmark = pytest.mark.wide


async def trash_second_copy(cluster, partition, batches, lost):
    def stored(batch):
        offsets = range(batch.base_offset, batch.next_offset)
        return filler(offsets, batch.partition_leader_epoch) if lost in offsets else batch

    built = builders.segment(
        b"".join(stored(batch).data for batch in batches),
        partition=partition,
        start_offset=batches[0].base_offset,
        leader_epoch=batches[0].partition_leader_epoch,
        producer_snapshot=ProducerState().to_snapshot(),
    )
    metadata = replace(built.metadata, event_timestamp_ms=2**42)
    storage = GrpcRemoteStorageManager()
    async with cluster.session() as session:
        await storage.configure({"endpoints": session.storage.address})
    try:
        await storage.copy_log_segment_data(metadata, built.data)
        await storage.delete_log_segment_data(metadata)
    finally:
        await storage.close()


@pytest.mark.parametrize("copied", [range(10), range(20), range(5, 15)])
@pytest.mark.parametrize("erased", [0, 7])
async def test_the_restored_topic_has_the_batch_unless_it_was_erased(cluster, copied, erased):
    await cluster.create("tiered")
    for _ in range(2):
        await cluster.tier("tiered")
    [folder] = cluster.on_disks("tiered")
    log = b"".join(path.read_bytes() for path in sorted(folder.glob("*.log")))
    batches = [batch for batch in iter_batches(log) if batch.base_offset in copied]
    partition = cluster.nodes[1].services.logs.find("tiered", 0).topic_id_partition
    if erased:
        await cluster.delete_records("tiered", erased)
        await cluster.json("aquifer trash empty tiered --yes")
    await cluster.delete_records("tiered", 20)
    await cluster.until_trashed("tiered", 20 - erased)
    await trash_second_copy(cluster, partition, batches, lost=7)

    await cluster.json("aquifer trash restore tiered --as back")

    assert await cluster.read("back", 20 - erased) == [b"%d" % each for each in range(erased, 20)]
    await cluster.until_errors()
