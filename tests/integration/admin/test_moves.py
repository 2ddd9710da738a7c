"""`aquifer brokers` and `aquifer rebalance` on broker nodes with all three kinds of topics."""

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2_grpc import ClusterMetadataServiceStub
from aquifer_admin.commands.brokers import drain
from aquifer_admin.moves import execution
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_admin.services.metadata import Metadata
from aquifer_core.cluster_metadata.moves import THROTTLE_CONFIG
from aquifer_core.errors import DeadlineExceededError, UnavailableError
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from fixtures.broker.cluster_steps import STATELESS_FEATURES
from fixtures.clients.kafka_clients import consume, in_thread, produce
from fixtures.metadata.cluster_calls import create, register
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand


def replicas_of(cluster, topic):
    return [each.replicas for each in cluster.any.view.topic(topic).partitions]


async def refusal(admin, *arguments):
    outcome = await admin.run(*arguments)
    assert (outcome.code, outcome.out, outcome.err.count("\n")) == (1, "", 1), outcome
    return outcome.err


@pytest.mark.wide
async def test_a_broker_is_retired_and_every_record_stays(coordinated_cluster):
    cluster = coordinated_cluster
    admin = AdminCommand(**cluster.endpoints)
    kinds = {
        "classic": (),
        "led": ("--kind=leader-based",),
        "homed": ("--diskless-mode=coordinator",),
    }
    values = [bytes(20_000) + b"%d" % number for number in range(10)]
    for name, options in kinds.items():
        await admin.json(
            "topics", "create", name, "--partitions=2", "--replication-factor=2", *options
        )
        for value in (values[:5], values[5:]):
            await in_thread(lambda n=name, v=value: produce(cluster.bootstrap, n, v))
    too_few = await refusal(admin, "brokers", "drain", "1", "2", "--apply")
    assert "topics alter classic led --set diskless.enable=true" in too_few
    too_few = await refusal(admin, "brokers", "drain", "2", "--apply")
    assert "but only 1 would be available" in too_few
    assert ("'classic'" in too_few, "'led'" in too_few) == (True, True)
    altered = await admin.run(
        "topics", "alter", "classic", "missing", "led", "--set=retention.ms=30d", "--json"
    )
    assert [result["topic"] for result in altered.document["results"]] == ["classic", "led"]
    assert (altered.code, [row["topic"] for row in altered.document["failed"]]) == (1, ["missing"])
    assert "brokers drain 2 --apply" in await refusal(admin, "brokers", "remove", "2")
    await cluster.start(3)

    plan = await admin.json("brokers", "drain", "2")
    assert {each["topic"] for each in plan["moves"]} == {"classic", "led"}
    assert plan["copy_bytes"] > sum(map(len, values))
    listed = (await admin.json("brokers", "list"))["brokers"]
    assert [(each["state"], each["replicas"]) for each in listed] == [
        ("up", 4),
        ("up", 4),
        ("up", 0),
    ]
    assert sum(each["homes"] for each in listed) == 2

    # At one byte a second, the first batch uses up hours.
    started = await admin.json("brokers", "drain", "2", "--apply", "--throttle=1", "--no-wait")
    assert started["moves"] == plan["moves"]
    moves = (await admin.run("status", "--json")).document["moves"]
    assert ("classic", [3], None) in [
        (m["topic"], m["waiting_for"], m["blocked_by"]) for m in moves
    ]
    await admin.json("topics", "create", "late", "--partitions=4")

    resumed = await admin.run("brokers", "drain", "2", "--apply", "--throttle=1GiB/s")
    assert resumed.code == 0, resumed
    assert "Stop it, then run `aquifer brokers remove 2`" in resumed.out
    assert max(map(len, resumed.out.splitlines())) <= 120
    assert all(
        2 not in each["target_replicas"] for each in (await admin.json("rebalance"))["moves"]
    )
    assert "is running" in await refusal(admin, "brokers", "remove", "2")
    await cluster.stop(2)
    await admin.json("brokers", "remove", "2")

    await eventually(lambda: 2 not in cluster.any.view.brokers)
    assert cluster.any.view.broker_configs(2) == {}
    for name in kinds:
        messages = await in_thread(lambda n=name: consume(cluster.bootstrap, n, 10, group=n))
        assert sorted(each.value() for each in messages) == values


async def test_the_replication_factor_changes_but_not_below_a_brokers_default(node_cluster):
    cluster = node_cluster
    admin = AdminCommand(metadata=cluster.metadata_address)
    await cluster.stop(3)
    await cluster.start(3, min_insync_replicas="2")
    await cluster.create(1)
    await cluster.produce(b"kept")
    change = ("rebalance", "--topic=t", "--apply", "--replication-factor")

    assert (await admin.json(*change, "3"))["done"]
    assert await cluster.values(3) == [b"kept"]
    assert "below min.insync.replicas=2" in await refusal(admin, *change, "1")
    assert "refuses acks=all" in (await admin.json(*change, "2"))["warnings"][0]
    await eventually(lambda: [len(each) for each in replicas_of(cluster, "t")] == [2])


@pytest.fixture
async def service(metadata_server):
    """Brokers 1 to 3 are registered and never replicate, so a move that copies stays in progress."""
    address = f"127.0.0.1:{metadata_server.port}"
    async with connect(address) as channel:
        stub = ClusterMetadataServiceStub(channel)
        leases = {each: await register(stub, each, endpoints=[]) for each in (1, 2, 3)}
        await create(stub, "t", assignments=[pb.ReplicaAssignment(replicas=[1, 2])])
        yield AdminCommand(metadata=address), stub, leases


async def test_conversion_is_a_remedy_for_too_few_disks_beside_stateless_brokers(service):
    admin, stub, _ = service
    assert "convert with" not in await refusal(admin, "brokers", "drain", "1", "2")
    allocated = await call_unary(stub.AllocateBrokerId, pb.AllocateBrokerIdRequest())
    await register(stub, allocated.broker_id, features=STATELESS_FEATURES)
    assert "convert with" in await refusal(admin, "brokers", "drain", "1", "2")


async def shared_configs(stub):
    request = pb.DescribeConfigsRequest(resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER)
    return dict((await call_unary(stub.DescribeConfigs, request)).configs)


async def test_a_blocked_drain_ends_with_its_cause_and_can_be_cancelled(service, monkeypatch):
    admin, stub, leases = service
    started = await admin.json("brokers", "drain", "2", "--apply", "--no-wait", "--throttle=1MiB")
    assert started["warnings"] == []
    stop = pb.UnregisterBrokerRequest(broker_id=3, broker_epoch=leases[3].broker_epoch)
    await call_unary(stub.UnregisterBroker, stop)

    monkeypatch.setattr(execution, "_PATIENCE_S", -1)
    options = ConnectionOptions(metadata=(admin.metadata,), manager=(), storage=(), timeout_s=60)
    async with Session(options) as session:
        again = await drain(session, [2], apply=True)
    assert again.exit_code == 1
    assert again.errors[0].startswith("t-0 cannot move: broker 3 is down")
    assert await shared_configs(stub) == {THROTTLE_CONFIG: str(1 << 20)}

    assert len((await admin.json("rebalance", "--cancel"))["moves"]) == 1
    assert len((await admin.json("brokers", "drain", "2", "--cancel", "--apply"))["moves"]) == 1
    listed = (await admin.json("brokers", "list"))["brokers"]
    assert [(each["state"], each["replicas"]) for each in listed] == [
        ("up", 1),
        ("up", 1),
        ("down", 0),
    ]
    assert await shared_configs(stub) == {}


async def test_requests_that_cannot_be_met_are_refused(service):
    admin, _, _ = service
    lower = ("rebalance", "--topic=t", "--replication-factor=1", "--apply")
    assert "which they have not reported" in await refusal(admin, *lower)
    assert "the brokers are [1, 2, 3]" in await refusal(admin, "brokers", "drain", "9")
    assert "does not exist" in await refusal(admin, "rebalance", "--topic=nope")
    for wrong in ("--replication-factor=2", "--throttle=0", "--throttle=fast"):
        assert (await admin.run("rebalance", wrong)).code == 2


@pytest.fixture
async def zones(metadata_server):
    """Brokers 1 and 2, in racks a and b, have remote storage. Broker 3, in rack a, has none."""
    address = f"127.0.0.1:{metadata_server.port}"
    async with connect(address) as channel:
        stub = ClusterMetadataServiceStub(channel)
        for each, rack in ((1, "a"), (2, "b")):
            await register(stub, each, rack=rack, broker_log_address=address)
        await register(stub, 3, rack="a")
        yield AdminCommand(metadata=address), stub


async def test_a_broker_without_remote_storage_gets_no_tiered_partition(zones):
    admin, stub = zones
    await create(
        stub,
        "t",
        assignments=[pb.ReplicaAssignment(replicas=[1, 2])],
        configs={"remote.storage.enable": "true"},
    )
    assert "brokers [3] cannot read" in await refusal(admin, "brokers", "drain", "1", "--apply")
    listed = (await admin.json("brokers", "list"))["brokers"]
    assert {each["broker_id"]: (each["state"], each["replicas"]) for each in listed} == {
        1: ("up", 1),
        2: ("up", 1),
        3: ("up", 0),
    }


async def test_a_plan_warns_if_a_partition_loses_a_rack(zones):
    admin, stub = zones
    await create(stub, "t", assignments=[pb.ReplicaAssignment(replicas=[1, 2])])
    for drained, expected in (("1", []), ("2", ["t-0"])):
        warnings = (await admin.json("brokers", "drain", drained))["warnings"]
        assert [each.split()[0] for each in warnings if "fewer racks" in each] == expected


async def test_waiting_outlasts_a_metadata_service_that_hangs(service, monkeypatch):
    admin, _, _ = service
    failures = [DeadlineExceededError("no answer"), UnavailableError("restarting")]
    read_snapshot = Metadata.snapshot

    async def after_failures(peer):
        if failures:
            raise failures.pop()
        return await read_snapshot(peer)

    monkeypatch.setattr(Metadata, "snapshot", after_failures)
    monkeypatch.setattr(execution, "_POLL_S", 0)
    options = ConnectionOptions(metadata=(admin.metadata,), manager=(), storage=(), timeout_s=60)
    seen = []
    async with Session(options) as session:
        assert await execution.await_moves(session, (), seen.append) == []
    assert (failures, seen) == ([], [[]])
