"""The commands find the brokers through the metadata service, and read every kind of topic."""

import json

import pytest
from aquifer_admin.cluster.lookup import find_topic
from aquifer_admin.kafka.positions import topic_positions
from aquifer_admin.services.connection import ConnectionOptions, Session
from fixtures.clients.kafka_clients import create_topic, in_thread
from fixtures.clients.wire_transactions import WireProducer
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

KINDS = {
    "classic": {},
    "leader": {"diskless_enable": "true"},
    "coordinated": {"diskless_enable": "true", "diskless_mode": "coordinator"},
}


async def test_a_read_ends_at_markers_and_open_transactions(coordinated_cluster, piped_command):
    cluster, aquifer = coordinated_cluster, piped_command
    aquifer.environment["AQUIFER_ADMIN_METADATA"] = cluster._metadata
    writer = WireProducer(cluster.any.port("PLAINTEXT"), "writer")
    await writer.init()
    for name, configs in KINDS.items():
        await in_thread(lambda n=name, c=configs: create_topic(cluster.bootstrap, n, 1, 2, **c))
        await aquifer.out("produce", name, aquifer.file(b"plain\n"))
    for value, commit in ((b"committed", True), (b"aborted", False)):
        for name in KINDS:
            await writer.send(name, value)
        await writer.end(commit=commit)
        await writer.until_state("CompleteCommit" if commit else "CompleteAbort")
    for name in KINDS:
        assert await aquifer.out("consume", name, "--group", "g") == b"plain\ncommitted\n"
        await writer.send(name, b"open")
    held = await aquifer.run("consume", "coordinated")
    assert (held.code, held.out) == (0, b"plain\ncommitted\n")
    assert "an open transaction holds back coordinated-0 from offset 5" in held.err
    assert (
        await aquifer.out("consume", "leader", "--uncommitted", "--offset", 2) == b"aborted\nopen\n"
    )
    rows = (await aquifer.json("groups", "describe", "g"))["partitions"]
    assert [(each["offset"], each["lag"]) for each in rows] == [(5, 1)] * 3

    create = ("--create", "share", "--topic", "coordinated", "--apply")
    await aquifer.out("groups", "reset", "jobs", "--to-offset", 1, *create)
    options = ConnectionOptions(metadata=(cluster._metadata,), manager=(), storage=(), timeout_s=60)
    async with Session(options) as session:
        metadata = session.metadata
        positions = await topic_positions(metadata, await find_topic(metadata, "coordinated"))
    assert [(each.group, each.is_share, each.lag(6)) for each in positions.offsets] == [
        ("g", False, 1),
        ("jobs", True, 5),
    ]


async def test_a_partition_without_a_leader_has_no_lag(node_cluster, piped_command):
    aquifer = piped_command
    aquifer.environment["AQUIFER_ADMIN_METADATA"] = node_cluster._metadata
    await node_cluster.create(3)
    await aquifer.out("consume", "t", "--group", "g")
    await node_cluster.stop(3)
    await node_cluster.until(leader=-1)

    async def listed():
        ended = await aquifer.run("groups", "list", "--json", "--timeout", 1)
        [row] = json.loads(ended.out)["groups"]
        return (ended.code, row["lag"]) == (1, None) and "t-0 has no leader" in ended.err

    # The short timeout, which this error waits for, can also end another request.
    await eventually(listed)
