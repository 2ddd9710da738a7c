"""What the default methods of RemoteLogMetadataManager cost a plugin."""

import builders
from aquifer_core.capabilities.segment_run import MAX_RUN_SEGMENTS
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_core.runtime.streams import closing
from contract.remote_log_metadata.steps import brought_to
from fixtures.metadata.plain_plugin import plain_plugin

PARTITION = builders.topic_id_partition()


class Watched(InMemoryRemoteLogMetadataManager):
    """Counts its lookups, the segments that it has listed, and its open listings."""

    lookups = listed = open_listings = 0

    async def remote_log_segment_metadata(self, *args):
        self.lookups += 1
        return await super().remote_log_segment_metadata(*args)

    async def list_remote_log_segments(self, *args):
        self.open_listings += 1
        try:
            async for segment in super().list_remote_log_segments(*args):
                self.listed += 1
                yield segment
        finally:
            self.open_listings -= 1


async def long_log() -> Watched:
    backend = Watched()
    for offset in range(2 * MAX_RUN_SEGMENTS):
        segment = builders.remote_segment(PARTITION, offset, offset, segment_size_bytes=100)
        await brought_to(backend, segment)
    return backend


async def test_a_run_costs_one_lookup_for_each_of_its_segments_and_no_listing() -> None:
    backend = await long_log()
    for max_bytes, lookups in [(1, 1), (250, 3), (1 << 40, MAX_RUN_SEGMENTS)]:
        backend.lookups = 0
        run = await plain_plugin(backend).segment_run(PARTITION, 0, 0, max_bytes)
        assert (len(run.segments), backend.lookups, backend.listed) == (lookups, lookups, 0)


async def test_a_listing_reads_no_further_than_its_caller_and_closes_its_source() -> None:
    backend = await long_log()
    async with closing(
        plain_plugin(backend).list_remote_log_segments_from(PARTITION, 3)
    ) as listing:
        assert (await anext(listing)).start_offset == 3
    assert (backend.listed, backend.open_listings) == (4, 0)
