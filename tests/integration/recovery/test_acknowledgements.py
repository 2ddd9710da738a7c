"""What is acknowledged survives the loss of the database, although no manager writes a manifest."""

import asyncio
import gzip
import itertools
import json
from contextlib import contextmanager
from datetime import timedelta

import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2 import CommitOffsetsRequest
from aquifer_admin.access.failures import STANDARD_AUTHORIZER
from aquifer_broker.protocol.entities import to_uuid
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.access import AccessChange, Acl, ScramCredential
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.errors import AquiferError, ErrorReason, InvalidRequestError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.domain.recovery import awaited
from aquifer_metadata.servicer import awaited_manifests
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.cluster import group_offset_to_pb
from aquifer_storage import app as storage_app
from aquifer_storage.domain.cluster_manifests import ClusterManifests
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from fixtures.broker.group_requests import heartbeat, share_request
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import CLIENT_DEADLINE_S, in_thread
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from kio.schema.errors import ErrorCode

REBUILD = "aquifer metadata rebuild --apply"
TOPICS = ("classic", "coordinated")


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with ClusterWithCoordinator(tmp_path, metadata_dsn, linked=True) as made:
        await made.start(1)
        await made.stop("manager")
        await made.json("aquifer topics create classic")
        await made.json("aquifer topics create coordinated --kind coordinated")
        yield made


@contextmanager
def store_down():
    async def refuse(*_):
        raise UnavailableError("the store is down")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ClusterManifests, "create", refuse)
        patch.setattr(awaited, "MAX_POSITION_WAIT_S", 0.3)
        patch.setattr(awaited_manifests, "MAX_WAIT_S", 0.3)
        yield


class SlowManifests:
    """Holds each manifest after its export, so that no attempt sees the one that it has asked for."""

    def __init__(self, patch):
        self._held = asyncio.Queue()
        self._is_slow, create = True, ClusterManifests.create

        async def hold(*arguments):
            if self._is_slow:
                self._held.put_nowait(released := asyncio.Event())
                await released.wait()
            return await create(*arguments)

        patch.setattr(ClusterManifests, "create", hold)
        patch.setattr(awaited, "MAX_POSITION_WAIT_S", 0.3)
        patch.setattr(awaited_manifests, "MAX_WAIT_S", 0.3)

    async def exported(self):
        await eventually(self._held.qsize)

    async def store_one(self):
        """Another manifest must be wanted. Its export shows that this one has been recorded."""
        await self.exported()
        self._held.get_nowait().set()
        await self.exported()

    def end(self):
        self._is_slow = False
        while self._held.qsize():
            self._held.get_nowait().set()


@pytest.fixture
def slow_manifests(cluster, monkeypatch):
    yield (slow := SlowManifests(monkeypatch))
    slow.end()


def credential(name, salt):
    return ScramCredential(
        name=name,
        mechanism="SCRAM-SHA-256",
        iterations=4096,
        salt=salt,
        stored_key=b"k" * 32,
        server_key=b"s" * 32,
    )


def newest(cluster):
    return json.loads(gzip.decompress(cluster.manifests()[-1].read_bytes()))


def saved_offsets(cluster):
    return {each["group_id"]: each["offset"] for each in newest(cluster)["group_offsets"]}


async def commit(cluster, group, offset):
    given = GroupOffset(
        topic="classic",
        partition=0,
        offset=offset,
        leader_epoch=-1,
        metadata="",
        commit_timestamp_ms=1,
    )
    request = CommitOffsetsRequest(group_id=group, offsets=[group_offset_to_pb(given)])
    await call_unary(cluster.stub.CommitOffsets, request)


async def not_in_bucket(call):
    with pytest.raises(UnavailableError, match="has taken effect") as refused:
        await call
    assert refused.value.reason is ErrorReason.CHANGE_NOT_IN_BUCKET


async def begin(cluster, value, *topics, protocol=1):
    producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), value.decode(), protocol)
    assert not await producer.init()
    for topic in topics:
        await producer.send(topic, value)
    return producer


async def served(cluster, *topics):
    address = bootstrap(cluster.nodes[1])
    return await asyncio.gather(*(read_committed(address, each) for each in topics))


async def delete_records(cluster, topic, offset):
    def delete():
        admin = AdminClient({"bootstrap.servers": bootstrap(cluster.nodes[1])})
        [result] = admin.delete_records([TopicPartition(topic, 0, offset)]).values()
        return result.result(CLIENT_DEADLINE_S).low_watermark

    return await in_thread(delete)


async def lose_and_rebuild(cluster, backup=None):
    await cluster.stop_all()
    await (cluster.restore_backup(backup) if backup else cluster.lose_database())
    await cluster.json(REBUILD)
    await cluster.start(1)


async def test_a_rebuild_undoes_no_acknowledgement(cluster):
    await cluster.produce("classic", [b"input"] * 5)
    await cluster.json("aquifer topics create leavers --kind coordinated")
    await cluster.produce("leavers", [b"gone"])
    await commit(cluster, "rewound", 4)
    producer = await begin(cluster, b"result", *TOPICS)
    assert not await producer.send_offset("copier", "classic", 3)
    assert not await producer.end(commit=True)
    assert saved_offsets(cluster) == {"rewound": 4, "copier": 3}
    await commit(cluster, "rewound", 1)
    assert saved_offsets(cluster)["rewound"] == 1
    await cluster.json("aquifer topics alter coordinated --set retention.ms=-1")
    await cluster.json("aquifer topics delete leavers --yes")

    with store_down():
        # A higher offset costs at most a repeat. The retry of a first one must not pass for such a one.
        await commit(cluster, "rewound", 2)
        await not_in_bucket(commit(cluster, "new", 2))
        await not_in_bucket(commit(cluster, "new", 2))
        await not_in_bucket(commit(cluster, "new", 3))
    await eventually(lambda: saved_offsets(cluster).get("new") == 3)
    await lose_and_rebuild(cluster)

    topics = await cluster.topics()
    assert (sorted(topics), topics["coordinated"].configs["retention.ms"]) == (list(TOPICS), "-1")
    assert await served(cluster, *TOPICS) == [[*[b"input"] * 5, b"result"], [b"result"]]
    reader = await begin(cluster, b"reader")
    offsets = [await reader.offset(group, "classic") for group in ("copier", "rewound", "new")]
    assert offsets == [3, 2, 3]


@pytest.mark.wide
async def test_a_repeated_commit_needs_the_manifest_of_its_first_attempt(cluster, slow_manifests):
    await not_in_bucket(commit(cluster, "early", 5))
    await slow_manifests.exported()
    await not_in_bucket(commit(cluster, "late", 5))

    await slow_manifests.store_one()
    assert saved_offsets(cluster) == {"early": 5}
    await commit(cluster, "early", 6)
    await not_in_bucket(commit(cluster, "late", 5))
    # The next manifest has this group at 5, so it does not do for a lower offset.
    await not_in_bucket(commit(cluster, "late", 2))

    await slow_manifests.store_one()
    assert saved_offsets(cluster)["late"] == 5
    await not_in_bucket(commit(cluster, "late", 2))

    await slow_manifests.store_one()
    await commit(cluster, "late", 3)
    assert saved_offsets(cluster)["late"] == 2


@pytest.mark.wide
async def test_a_commit_with_offsets_needs_only_its_first_manifest(cluster, slow_manifests):
    copier = await begin(cluster, b"result", "classic")
    assert not await copier.send_offset("copier", "classic", 1)
    ending = asyncio.create_task(copier.end(commit=True))
    await slow_manifests.exported()
    await asyncio.sleep(2)
    assert await served(cluster, "classic") == [[]]

    await slow_manifests.store_one()

    assert not await ending
    assert await served(cluster, "classic") == [[b"result"]]
    assert saved_offsets(cluster) == {"copier": 1}


@pytest.mark.wide
async def test_a_share_group_needs_only_the_manifest_of_its_first_fetch(cluster, slow_manifests):
    topic = (await cluster.topics())["classic"]
    topic_id, epochs = to_uuid(KafkaUuid.parse(topic.topic_id)), itertools.count()

    async def fetch():
        request = share_request("g", "m", topic_id, next(epochs), max_wait=timedelta(seconds=2))
        response = await wire.ask(ApiKey.SHARE_FETCH, 2, request)
        return response.responses[0].partitions[0].error_code

    async with KafkaWire(cluster.nodes[1].port("PLAINTEXT")) as wire:
        await wire.ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, heartbeat("g", "m", "classic", 0))
        assert [await fetch(), await fetch()] == [ErrorCode.kafka_storage_error] * 2

        await slow_manifests.store_one()

        assert await fetch() is ErrorCode.none
    assert [each["start_offset"] for each in newest(cluster)["share_states"]] == [0]


@pytest.mark.wide
@pytest.mark.parametrize("protocol", [1, 2])
async def test_no_marker_of_a_commit_with_offsets_precedes_the_manifest(cluster, protocol):
    plain = await begin(cluster, b"plain", "classic", protocol=protocol)
    copier = await begin(cluster, b"result", *TOPICS, protocol=protocol)
    assert not await copier.send_offset("copier", "classic", 1)

    with store_down():
        assert not await plain.end(commit=True)
        ending = asyncio.create_task(copier.end(commit=True))
        await copier.until_state("PrepareCommit")
        await asyncio.sleep(2)
        assert not ending.done()
        assert await served(cluster, *TOPICS) == [[b"plain"], []]

    assert not await ending
    assert saved_offsets(cluster) == {"copier": 1}


@pytest.mark.wide
@pytest.mark.parametrize("protocol", [1, 2])
async def test_a_later_transaction_whose_markers_are_late_has_its_own_outcome(cluster, protocol):
    producer = await begin(cluster, b"first", *TOPICS, protocol=protocol)
    assert not await producer.end(commit=False)
    for topic in TOPICS:
        await producer.send(topic, b"second")
    assert not await producer.send_offset("copier", "classic", 1)
    await cluster.stop("coordinator")
    assert not await producer.end(commit=True)

    await lose_and_rebuild(cluster)

    await cluster.until_errors()
    assert await served(cluster, *TOPICS) == [[b"second"]] * 2
    assert await (await begin(cluster, b"reader")).offset("copier", "classic") == 1


@pytest.mark.wide
@pytest.mark.parametrize("kind", ["tiered", "coordinated"])
async def test_deleted_records_stay_deleted_without_the_database_and_the_disks(cluster, kind):
    rolling = "--config segment.ms=100" if kind == "tiered" else ""
    await cluster.json(f"aquifer topics create orders --kind {kind} {rolling}")
    await cluster.stop(1)  # It must learn the address of the next manager.
    await cluster.start(1)
    await cluster.produce("orders", [b"%d" % number for number in range(10)])
    if kind == "tiered":
        await asyncio.sleep(0.2)
        await cluster.produce("orders", [b"rolls the segment"])
        await eventually(lambda: list(cluster.store.glob("orders-*/0/*.manifest")))
    await cluster.stop("manager")

    assert await delete_records(cluster, "orders", 6) == 6
    await cluster.stop_all()
    cluster.lose_disks(1)
    await lose_and_rebuild(cluster)
    await cluster.accept_lost_disks(1)

    assert await cluster.read("orders", 4) == [b"6", b"7", b"8", b"9"]


@pytest.mark.wide
async def test_a_disk_can_be_freed_while_the_store_is_down(cluster):
    await cluster.json("aquifer topics create full --kind tiered --config segment.ms=100")
    for topic in ("full", "full", "classic"):
        await cluster.produce(topic, [b"record"] * 5)
        await asyncio.sleep(0.2)
    first = cluster.log_dir(1) / "full-0" / f"{0:020d}.log"
    assert first.exists()

    with store_down():
        await not_in_bucket(
            cluster.json("aquifer topics alter full --set aquifer.trash.enable=false --yes")
        )
        with pytest.raises(KafkaException) as refused:
            await delete_records(cluster, "full", 10)
        assert refused.value.args[0].code() == KafkaError.REQUEST_TIMED_OUT
        await eventually(lambda: not first.exists())
        assert await delete_records(cluster, "classic", 5) == 5


@pytest.mark.wide
async def test_a_repeated_deletion_fails_until_the_bucket_has_the_first(cluster):
    await cluster.stop(1)
    secured = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
    await cluster.start_broker(1, secured)
    acl = "--principal User:bob --topic classic --operation read"
    await cluster.json(f"aquifer acls create {acl}")
    access = cluster.nodes[1].services.metadata.access
    await access.alter(AccessChange(added_credentials=[credential("bob", b"the only salt")]))
    await commit(cluster, "readers", 0)
    commands = [f"aquifer acls delete {acl} --yes", "aquifer users delete bob --yes"]

    async def delete_group():
        async with KafkaWire(cluster.nodes[1].port("PLAINTEXT")) as wire:
            response = await wire.ask(ApiKey.DELETE_GROUPS, 2, {"groups_names": ["readers"]})
        return response.results[0].error_code

    with store_down():
        for _ in range(2):
            for command in commands:
                with pytest.raises(AquiferError, match="has taken effect"):
                    await cluster.json(command)
            assert await delete_group() is ErrorCode.coordinator_not_available

    for command in commands:
        with pytest.raises(InvalidRequestError, match=r"no ACL matches|no stored"):
            await cluster.json(command)
    assert await delete_group() is ErrorCode.group_id_not_found
    assert not saved_offsets(cluster)


@pytest.mark.wide
async def test_a_failing_key_ring_holds_up_no_change(cluster, monkeypatch):
    is_failing = asyncio.Event()

    async def fail():
        is_failing.set()
        raise UnavailableError("the key service is down")

    async def probes(_ring):
        return {storage_app.KEY_RING: fail}

    monkeypatch.setattr(storage_app, "_key_ring_probe", probes)
    await cluster.restart_storage()
    await is_failing.wait()

    await cluster.json("aquifer topics alter classic --set retention.ms=-1")

    assert {"retention.ms": "-1"} in [each["configs"] for each in newest(cluster)["topics"]]


@pytest.mark.wide
async def test_a_backup_brings_back_no_revoked_right_user_or_password(cluster):
    access, acl = cluster.nodes[1].services.metadata.access, Acl(2, "t", 3, "User:left", "*", 3, 3)
    users = [credential(name, b"the first salt") for name in ("stays", "left", "changed")]
    await access.alter(AccessChange(added_acls=[acl], added_credentials=users))
    backup = await cluster.back_up()
    await access.alter(
        AccessChange(
            removed_acls=[acl],
            removed_credentials=[("left", "SCRAM-SHA-256")],
            added_credentials=[credential("changed", b"the second salt")],
        )
    )
    assert b"k" * 32 not in gzip.decompress(cluster.manifests()[-1].read_bytes())

    await lose_and_rebuild(cluster, backup)

    state = await cluster.nodes[1].services.metadata.access.sync(0, cached=False)
    assert (list(state.acls), list(state.credentials)) == ([], users[:1])


@pytest.mark.wide
async def test_a_storage_service_finds_an_old_backup_without_a_manager_or_a_broker(cluster):
    """The journal has not advanced, and every process that saw a later position has stopped."""
    backup = await cluster.back_up()
    await cluster.json("aquifer topics delete coordinated --yes")
    await cluster.stop_all()
    await cluster.stop("storage")
    await cluster.restore_backup(backup)
    await cluster.restart_metadata()

    await cluster.restart_storage()

    async def is_outdated():
        async with cluster.session() as session:
            return (await session.metadata.describe_recovery()).outdated

    await eventually(is_outdated)
