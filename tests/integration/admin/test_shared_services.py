"""Commands when several clusters share the services and a topic name."""

import builders
import pytest
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import RemoteLogSettings
from contract.remote_storage_manager import copied
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.storage.key_rings import new_key_ring
from fixtures.storage.linked_storage import linked_services

pytestmark = pytest.mark.wide


@pytest.fixture
async def services(metadata_server, tmp_path):
    async with linked_services(f"127.0.0.1:{metadata_server.port}", tmp_path) as services:
        yield services


async def test_segment_commands_cover_every_topic_with_the_name(services):
    async with services.storage() as storage:
        segments = [await services.tier(storage) for _ in range(2)]
        ids = sorted(str(each.topic_id_partition.topic_id) for each in segments)
        for command in (["list"], ["verify", "--topic"]):
            document = await services.admin.json("segments", *command, "orders")
            assert sorted(row["topic_id"] for row in document["segments"]) == ids
        document = await services.admin.json("segments", "list", "orders", f"--topic-id={ids[1]}")
        assert (
            [row["topic_id"] for row in document["segments"]] == [document["topic_id"]] == ids[1:]
        )


async def test_commands_for_broker_nodes_ask_for_the_id(admin_suite, tmp_path):
    admin, ours = admin_suite.admin, await admin_suite.tier("orders", 0)
    encryption = {"key_ring_file": admin_suite.ring.path}
    async with (
        linked_services(admin.metadata, tmp_path) as services,
        services.storage(encryption=encryption) as storage,
    ):
        theirs = (await services.tier(storage)).topic_id_partition
    for command in (
        "topics describe orders",
        "topics alter orders --set retention.ms=1",
        "topics delete orders --yes",
        "partitions pause orders",
        "partitions run-task orders 0 expiration",
        "scrub orders",
        "why orders",
    ):
        outcome = await admin.run(*command.split())
        assert outcome.code == 1, command
        assert f"--topic-id={ours.topic_id}" in outcome.err
    delete = ("topics", "delete", "orders", "--yes")
    assert (await admin.run(*delete, f"--topic-id={theirs.topic_id}")).code == 1
    await admin.json(*delete, f"--topic-id={ours.topic_id}")


async def test_a_key_is_needed_until_the_whole_store_is_rewrapped(services, tmp_path):
    ring = new_key_ring(tmp_path / "keys", "old")
    encryption = {"key_ring_file": ring.path}
    async with services.storage(encryption=encryption) as storage:
        active = await services.admin.run("keys", "usage", "old", "--json")
        assert (active.code, active.document["usage"]) == (1, [])
        await services.tier(storage)
        await copied(storage, builders.segment())  # unknown to metadata
    ring.put("new")
    ring.activate("new")
    async with services.storage(encryption=encryption):
        used = await services.admin.run("keys", "usage", "old", "--json")
        assert (used.code, used.document["usage"][0]["objects"]) == (1, 2)
        assert (await services.admin.json("keys", "rewrap", "old"))["rewrapped"] == 2
        assert (await services.admin.json("keys", "usage", "old"))["needed"] is False
        for command in ("usage", "rewrap"):
            misspelt = await services.admin.run("keys", command, "olt")
            assert (misspelt.code, "no key ring has key 'olt'" in misspelt.err) == (2, True)
        corrupt = services.files(".manifest")[0]
        corrupt.write_text("{")
        unknown = await services.admin.run("keys", "usage", "old")
        assert unknown.code == 1
        assert corrupt.name in unknown.err


async def test_segments_that_nothing_could_serve_stay_in_the_trash(metadata_dsn, tmp_path):
    """With Kafka's own metadata manager, only the storage service hears of a segment."""
    with_trash = {"remote_log": RemoteLogSettings(undelete_grace_s=3600)}
    async with (
        running_server(metadata_settings(metadata_dsn).model_copy(update=with_trash)) as server,
        linked_services(f"127.0.0.1:{server.port}", tmp_path) as services,
        services.storage() as storage,
    ):
        segment = builders.segment()
        await storage.copy_log_segment_data(segment.metadata, segment.data)
        await storage.delete_log_segment_data(segment.metadata)
        name = segment.metadata.topic_id_partition.topic
        refused = await services.admin.run("trash", "restore", name, "--as", "back")
        assert (refused.code, "nothing could serve" in refused.err) == (1, True), refused
        [row] = (await services.admin.json("trash", "list", name))["segments"]
        assert row["segments"] == 1
