"""A rebuild goes on erasing the topics whose deletion was final, and no others."""

from contextlib import AsyncExitStack
from dataclasses import replace

import builders
import pytest
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.cluster_metadata.recovery import LocalLog
from aquifer_core.cluster_metadata.trash import TRASH_ENABLE
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.state import RemotePartitionDeleteState
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.recovery.manifest import decode, read_manifest
from aquifer_metadata.adapters.postgres.recovery.store import SqlRecoveryStore
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates
from aquifer_metadata.adapters.postgres.trash.forgetting import TopicForgetting
from aquifer_metadata.adapters.postgres.wal.catalog import SqlWalCatalog
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.recovery.ports import LogReport, RestoreOptions
from aquifer_metadata.domain.trash import TrashPolicy
from aquifer_metadata.settings import RemoteLogSettings
from aquifer_rpc.channel import connect
from contract.remote_log_metadata.steps import brought_to, move_deletion
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually
from integration.metadata.cluster.test_deleted_topics import DAY_MS, TIERED, Service

pytestmark = pytest.mark.wide

MARKED, STARTED, FINISHED = RemotePartitionDeleteState
FINAL = TIERED | {TRASH_ENABLE: "false"}


class Site(Service):
    """A metadata service that can lose its database. `segments` and `exported` are what the bucket would have."""

    def __init__(self, stack, server):
        self.stack, self.server, self.segments, self.exported = stack, server, [], None

    async def start(self, grace_s=3600):
        enter, dsn = (
            self.stack.enter_async_context,
            self.stack.enter_context(new_database(*self.server)),
        )
        remote_log = RemoteLogSettings(undelete_grace_s=grace_s)
        settings = metadata_settings(dsn).model_copy(update={"remote_log": remote_log})
        address = f"127.0.0.1:{(await enter(running_server(settings))).port}"
        super().__init__(dsn, await enter(connect(address)), GrpcRemoteLogMetadataManager())
        await self.rlmm.configure({"endpoints": address})
        self.stack.push_async_callback(self.rlmm.close)
        self.database = await enter(Database(DatabaseOptions(dsn=dsn, pool_size=2)))
        self.signal = ChangeSignal(self.database)
        fates = Fates(self.database, TrashPolicy(grace_ms=grace_s * 1000), SystemClock())
        self.recovery = SqlRecoveryStore(
            self.database, self.signal, fates, max_partitions=9, has_grace=grace_s > 0
        )

    async def tiered(self, name="orders", configs=FINAL, **fields):
        partition = await self.topic(name, configs=configs, **fields)
        await self.copy(partition)
        return partition

    async def copy(self, partition):
        self.segments.append(builders.remote_segment(partition, 0, 99))
        await brought_to(self.rlmm, self.segments[-1])

    async def export(self):
        status = await self.recovery.status()
        self.exported = await self.recovery.export(status.cluster_id, status.manifest_sequence)
        erased = decode(self.exported.data).erased_topics
        assert erased == (await self.database.snapshot(read_manifest)).erased_topics
        return [topic.name for topic in erased]

    async def rebuild(self, logs=()):
        await self.stack.aclose()
        await self.start()
        for segment in self.segments:
            await brought_to(self.rlmm, segment)
        sequence = self.exported.sequence
        options = RestoreOptions(
            dry_run=False,
            sequence=sequence,
            stored_sequence=sequence,
            brokers=[1],
            segment_brokers=[],
        )
        result = await self.recovery.restore(self.exported.data, options)
        await self.recovery.report(LogReport(broker_id=1, cluster_id=result.cluster_id, logs=logs))
        await self.register(1)


@pytest.fixture
async def site(postgres_dsn, metadata_template, request):
    async with AsyncExitStack() as stack:
        made = Site(stack, (postgres_dsn, metadata_template))
        await made.start(getattr(request, "param", 3600))
        await made.register(1)
        await made.tiered("live")
        yield made


@pytest.mark.parametrize(
    ("site", "way"),
    [(3600, "emptied"), (1, "expired"), (3600, "opted out"), (0, "no trash")],
    indirect=["site"],
)
async def test_an_erasure_outlasts_two_rebuilds(site, way):
    orders = await site.tiered(configs=FINAL if way == "opted out" else TIERED, num_partitions=2)
    await site.export()
    await site.delete(orders)
    if way == "emptied":
        await site.release(orders.topic_id)
    await eventually(site.marked)

    for _ in range(2):
        assert await site.export() == ["orders"]
        refused = await site.restore(orders, num_partitions=2)
        assert refused.error_reason == "INVALID_PARTITION_TRANSITION"
        await site.rebuild([LocalLog(topic="orders", topic_id=str(orders.topic_id), partition=0)])
        assert await site.marked() == [orders, TopicIdPartition(orders.topic_id, "orders", 1)]
        assert (await site.fate(orders), await site.keep_ms(site.segments[-1])) == ("gone", 0)


async def test_nothing_is_erased_that_may_be_wanted(site):
    names = ("undone", "reused", "source")
    undone, reused, source = [await site.tiered(name) for name in names]
    trashed = await site.tiered("trashed", TIERED)
    kafka, foreign = map(builders.topic_id_partition, ("kafka", "foreign"))
    reserved = await site.reserve("moved", source.topic_id, 1)
    moved = TopicIdPartition(KafkaUuid.parse(reserved.topic_id), "moved", 0)
    for partition in (kafka, foreign, moved):
        await site.copy(partition)
    site.sql(
        f"INSERT INTO kafka_topic (topic_id, cluster_id) VALUES ('{kafka.topic_id.raw.hex()}', 'k')"
    )
    await move_deletion(site.rlmm, kafka, MARKED, STARTED)
    for partition in (undone, reused, source, trashed):
        await site.delete(partition)
    # As release 0.4.0 marks a topic, which only the grace period then protects.
    now_ms = SystemClock().now_ms()
    site.sql(
        f"UPDATE remote_log_partition SET delete_event_timestamp_ms = {now_ms} WHERE topic = 'undone'"
    )

    assert sorted(await site.export()) == ["reused", "source"]
    assert not (await site.restore(undone, num_partitions=1)).error_reason
    later = builders.remote_segment(reused, 100, 199)
    site.segments.append(replace(later, event_timestamp_ms=now_ms + 30 * DAY_MS))
    await site.rebuild()

    assert site.sql("SELECT topic FROM remote_log_partition WHERE delete_state IS NOT NULL") == [
        ("source",)
    ]


async def test_a_finished_erasure_frees_wal_files_after_a_rebuild_and_is_then_forgotten(site):
    orders = await site.topic(configs=FINAL)
    await site.delete(orders)
    await move_deletion(site.rlmm, orders, STARTED, FINISHED)
    assert await site.export() == ["orders"]

    await site.rebuild()
    site.sql(f"""
        INSERT INTO wal_file (epoch, name, size_bytes, created_ms) VALUES (1, 'f', 1, 1);
        INSERT INTO wal_pin (epoch, name, topic_id, topic, partition)
        VALUES (1, 'f', '{orders.topic_id.raw.hex()}', 'orders', 0)
    """)
    await SqlWalCatalog(site.database).release_deleted_topics()
    assert site.sql("SELECT name FROM wal_pin") == []

    await move_deletion(site.rlmm, orders, FINISHED)
    forgetting = TopicForgetting(site.database, site.signal, SystemClock(), kept_ms=0)
    assert await forgetting._forget([to_uuid(orders.topic_id)], 2**62) == 1
    assert await site.export() == []
