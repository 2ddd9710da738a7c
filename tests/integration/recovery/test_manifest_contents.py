"""A rebuild restores quotas, and manifests of any size and release."""

import gzip
import json
import random
import uuid
from types import SimpleNamespace

import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2 import CommitOffsetsRequest
from aquifer.metadata.v1.cluster_recovery_service_pb2 import RestoreClusterRequest
from aquifer_admin.recovery.cluster_restore import ClusterRestore
from aquifer_manager.adapters.manifest_writer import ManifestWriter
from fixtures.clients.kafka_quotas import describe_quotas, set_quota
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.cluster_calls import create, register
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster

pytestmark = pytest.mark.wide


async def test_quotas_are_in_force_after_a_rebuild(tmp_path, metadata_dsn):
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await cluster.json("aquifer topics create t")
        async with KafkaWire(cluster.nodes[1].port("PLAINTEXT")) as wire:
            await set_quota(wire, {"user": None, "client-id": "app"}, producer_byte_rate=5)
        await cluster.wait_for_manifest(lambda manifest: manifest["client_quotas"])
        await cluster.stop()
        await cluster.lose_database()
        await eventually(lambda: cluster.json("aquifer metadata rebuild --apply"), interval_s=0.5)
        await cluster.start_broker(1)
        await eventually(lambda: cluster.nodes[1].services.quotas.produce.usage("alice", "app"))
        async with KafkaWire(cluster.nodes[1].port("PLAINTEXT")) as wire:
            assert await describe_quotas(wire) == {
                "client-id=app user=None": {"producer_byte_rate": 5}
            }


async def test_a_manifest_without_quotas_and_larger_than_a_message_is_restored_in_pages(
    tmp_path, metadata_dsn, monkeypatch
):
    monkeypatch.setattr("aquifer_metadata.servicer.cluster_recovery_servicer._PAGE_TOPICS", 2)
    names, rng = [f"{number:0249}" for number in range(5)], random.Random(1)
    partition = {"partition": 0, "replicas": [1], "leader_epoch": 0, "partition_epoch": 0}
    topics = [
        {
            "topic_id": str(uuid.UUID(int=number)),
            "name": name,
            "configs": {"retention.ms": str(number)},
            "partitions": [partition | {"log_start_offset": None}],
        }
        for number, name in enumerate(names, 100)
    ]
    topics[0]["configs"] |= {f"aquifer.{each}": rng.randbytes(15_000).hex() for each in range(300)}
    manifest = {"format": 1, "cluster_id": "c", "version": 1, "next_producer_id": 0}
    content = json.dumps(manifest | {"brokers": [1], "topics": topics}).encode()
    restore = ClusterRestore(
        options=RestoreClusterRequest(sequence=1, stored_sequence=1, caller_claims=True),
        data=gzip.compress(content, compresslevel=1),
    )
    assert len(restore.data) > 4 << 20
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster, cluster.session() as session:
        for dry_run in (True, False):
            await restore.run(session.metadata, dry_run=dry_run)
            result = restore.result
            assert bool(result.version) != dry_run
            assert result.topics == names
            assert [result.retention_ms[each] for each in result.topic_ids] == [*range(100, 105)]


async def test_managers_take_turns_and_one_that_stops_saves_the_latest_offsets(
    tmp_path, metadata_dsn, monkeypatch
):
    now = SimpleNamespace(s=0)
    clock = SimpleNamespace(monotonic_s=lambda: now.s)
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster, cluster.session() as session:
        await register(cluster.stub, 1)
        await create(cluster.stub, "t")
        channels = (cluster.channel, session.storage.channel)
        first, second = (ManifestWriter(*channels, clock=clock, interval_s=30) for _ in range(2))

        def stored():
            newest = cluster.manifests()[-1]
            offsets = json.loads(gzip.decompress(newest.read_bytes()))["group_offsets"]
            return int(newest.name.split(".")[0]), [entry["offset"] for entry in offsets]

        async def at(time_s, *writers, commit=None):
            now.s = time_s
            if commit is not None:
                offsets = [{"topic": "t", "partition": 0, "offset": commit}]
                await cluster.stub.CommitOffsets(
                    CommitOffsetsRequest(group_id="g", offsets=offsets)
                )
            for writer in writers:
                await writer.write_if_due()
            return stored()

        assert await at(0, second, first) == (2, [])
        assert await at(1, first, second) == (2, [])
        assert await at(30, first, commit=1) == (3, [1])
        assert await at(31, second, commit=2) == (3, [1])
        assert await at(65, second) == (4, [2])
        for time_s in (100, 200):
            assert await at(time_s, first, second) == (4, [2])
        await at(201, commit=3)
        await first.write_last()
        assert stored() == (5, [3])

        monkeypatch.setattr(
            "aquifer_metadata.adapters.postgres.recovery.manifest.MAX_JSON_BYTES", 100
        )
        assert await at(300, first, commit=4) == (5, [3])
        assert [(found.code, found.is_error) for found in first.findings()] == [
            ("manifest_too_large", True)
        ]
