"""`aquifer topics` against the metadata service on a real PostgreSQL."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.stateless import FIRST_ID
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.convert.cluster import broker_to_pb
from aquifer_rpc.server.lifecycle import GrpcServer
from fixtures.broker.cluster_steps import STATELESS_FEATURES, new_process
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.metadata.cluster_calls import CURRENT_FEATURES
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.stack.admin_command import AdminCommand


@pytest.fixture
async def metadata_server(metadata_dsn: str) -> AsyncIterator[GrpcServer]:
    """A metadata service whose brokers keep their leases, though they send no heartbeats."""
    async with running_server(metadata_settings(metadata_dsn, broker_lease_ms=3_600_000)) as server:
        yield server


@pytest.fixture
async def admin(metadata_server: GrpcServer, cluster_stub: Any) -> AdminCommand:
    """The command on a cluster with two brokers."""
    host, port = CLOSED_ADDRESS.split(":")
    for broker_id in (1, 2):
        broker = pb.Broker(
            broker_id=broker_id,
            features=CURRENT_FEATURES,
            incarnation=str(KafkaUuid.random()),
            endpoints=[pb.Endpoint(listener="PLAINTEXT", host=host, port=int(port))],
            log_dirs=[str(KafkaUuid.random())],
        )
        await call_unary(cluster_stub.RegisterBroker, pb.RegisterBrokerRequest(broker=broker))
    return AdminCommand(metadata=f"127.0.0.1:{metadata_server.port}")


async def test_a_topic_lives_from_create_to_delete(admin: AdminCommand) -> None:
    created = await admin.json(
        *("topics", "create", "orders", "--partitions", "3", "--replication-factor", "1"),
        *("--tiered", "--config", "retention.ms=1000"),
    )
    [outcome] = created["topics"]
    assert (outcome["topic"], outcome["error_reason"]) == ("orders", None)

    [listed] = (await admin.json("topics", "list"))["topics"]
    assert listed == {
        "topic": "orders",
        "topic_id": outcome["topic_id"],
        "partition_count": 3,
        "replication_factor": 1,
        "leaderless_partitions": 0,
        "topic_kind": "tiered",
        "tiered": True,
        "configs": {"remote.storage.enable": "true", "retention.ms": "1000"},
        "remote_segments": None,
        "remote_bytes": None,
    }

    await admin.json("topics", "alter", "orders", "--partitions", "4", "--unset", "retention.ms")
    [altered] = (await admin.json("topics", "list"))["topics"]
    assert altered["partition_count"] == 4
    assert altered["configs"] == {"remote.storage.enable": "true"}

    deleted = await admin.json("topics", "delete", "orders", "--yes")
    assert [each["topic"] for each in deleted["topics"]] == ["orders"]
    assert (await admin.json("topics", "list"))["topics"] == []


async def test_implied_configs_are_shown_apart_from_those_that_were_set(
    admin: AdminCommand,
) -> None:
    tiered, led = {"remote.storage.enable": "true"}, {"diskless.mode": "leader"}
    diskless = led | {"diskless.enable": "true"}
    await admin.json("topics", "create", "events", "--kind=leader-based", "--tiered")
    [listed] = (await admin.json("topics", "list"))["topics"]
    assert listed["configs"] == diskless | tiered
    for key, left, implied in (
        ("remote.storage.enable", diskless, tiered),
        ("diskless.enable", led, tiered | {"aquifer.diskless.used": "true"}),
    ):
        assert (await admin.json("topics", "alter", "events", "--unset", key))["configs"] == left
        topic = (await admin.json("topics", "describe", "events"))["topic"]
        assert (topic["tiered"], topic["configs"], topic["implied_configs"]) == (
            True,
            left,
            implied,
        )


async def test_partitions_and_settings_are_changed_together_or_not_at_all(
    admin: AdminCommand,
) -> None:
    """Partitions cannot be removed, so a failing command must not add them."""
    await admin.json("topics", "create", "orders", "--partitions", "1")
    refused = await admin.run("topics", "alter", "orders", "--partitions", "2", "--set", "nope=1")
    assert (refused.code, "INVALID_CONFIGURATION" in refused.err) == (1, True)
    [listed] = (await admin.json("topics", "list"))["topics"]
    assert listed["partition_count"] == 1
    done = await admin.json("topics", "alter", "orders", "--partitions=2", "--set=retention.ms=9")
    assert [each["topic"] for each in done["topics"]] == ["orders"]
    assert done["configs"] == {"retention.ms": "9"}
    [listed] = (await admin.json("topics", "list"))["topics"]
    assert (listed["partition_count"], listed["configs"]) == (2, done["configs"])


async def test_a_kind_has_one_name_in_the_option_and_in_every_table(admin: AdminCommand) -> None:
    """No coordinator runs here, so the tests of the main job try the fourth kind."""
    for kind, fields in {
        "classic": (False, None),
        "tiered": (True, None),
        "leader-based": (True, "leader"),
    }.items():
        [made] = (await admin.json("topics", "create", f"t-{kind}", "--kind", kind))["topics"]
        assert (made["topic_kind"], made["tiered"], made.get("diskless_mode")) == (kind, *fields)
        assert f"KIND {kind} " in " ".join(
            (await admin.run("topics", "describe", f"t-{kind}")).out.split()
        )
    shown = await admin.run("topics", "list")
    title, header, *rows = shown.out.splitlines()
    assert (shown.code, shown.err, title.strip()) == (0, "", "Topics")
    assert header.split() == [
        "TOPIC",
        "TOPIC",
        "ID",
        "PARTITIONS",
        "REPLICAS",
        "LEADERLESS",
        "KIND",
    ]
    assert [row.split()[2:] for row in rows] == [
        ["1", "1", "0", kind] for kind in ("classic", "leader-based", "tiered")
    ]

    for option in ("--diskless-mode=leader", "--kind=leader-based"):
        done = await admin.run("topics", "create", "t", "--validate-only", "--diskless", option)
        assert (done.code, "leader-based" in done.out) == (0, True)
    # This cluster cannot have coordinated topics.
    for option in ("--diskless", "--config=diskless.enable=true"):
        done = await admin.run("topics", "create", "t", option)
        assert (done.code, "diskless.mode='coordinator'" in done.err) == (1, True), done


@pytest.mark.wide
async def test_stateless_brokers_refuse_every_kind_that_needs_disks(
    metadata_server: GrpcServer, cluster_stub: Any
) -> None:
    broker = broker_to_pb(new_process(FIRST_ID, features=STATELESS_FEATURES))
    await call_unary(cluster_stub.RegisterBroker, pb.RegisterBrokerRequest(broker=broker))
    admin = AdminCommand(metadata=f"127.0.0.1:{metadata_server.port}")
    for kind in ("classic", "tiered", "leader-based"):
        done = await admin.run("topics", "create", "t", "--kind", kind)
        assert (done.code, "use --kind coordinated" in done.err) == (1, True), done
    assert (await admin.json("topics", "list"))["topics"] == []


async def test_a_kind_that_another_option_contradicts_is_a_usage_error() -> None:
    for options in (
        "--tiered --config=remote.storage.enable=false",
        "--kind=classic --tiered",
        "--kind=classic --config=remote.storage.enable=TRUE",
        "--kind=tiered --diskless",
        "--kind=tiered --config=diskless.mode=coordinator",
        "--kind=coordinated --topic-id=3_y6tiNORtCCVvDm6UZtOQ",
        "--kind=tiered --config=remote.storage.enable=false",
        "--kind=leader-based --diskless-mode=coordinator",
        "--kind=coordinated --diskless-mode=leader",
        "--kind=coordinated --config=diskless.enable=false",
    ):
        done = await AdminCommand().run("topics", "create", "t", *options.split())
        assert (done.code, "contradicts" in done.err) == (2, True), options


async def test_failed_creation_reports_its_reason(admin: AdminCommand) -> None:
    await admin.json("topics", "create", "orders")
    again = await admin.run("topics", "create", "orders", "--json")
    assert again.code == 1
    assert again.document["topics"][0]["error_reason"] == "TOPIC_ALREADY_EXISTS"
    wide = await admin.run("topics", "create", "wide", "--replication-factor", "9", "--json")
    assert wide.document["topics"][0]["error_reason"] == "INVALID_REPLICATION_FACTOR"


async def test_a_compacted_topic_with_remote_storage_is_refused(admin: AdminCommand) -> None:
    """SR-12."""
    refused = await admin.run(
        *("topics", "create", "c", "--tiered", "--config", "cleanup.policy=compact", "--json")
    )
    assert refused.code == 1
    [outcome] = refused.document["topics"]
    assert outcome["error_reason"] == "INVALID_CONFIGURATION"
    assert (await admin.json("topics", "list"))["topics"] == []


async def test_checking_only_changes_nothing(admin: AdminCommand) -> None:
    await admin.json("topics", "create", "orders", "--validate-only")
    assert (await admin.json("topics", "list"))["topics"] == []


@pytest.mark.parametrize(
    "arguments",
    [
        ("topics", "describe", "nope"),
        ("topics", "alter", "nope", "--set", "retention.ms=1"),
        ("partitions", "describe", "nope", "0"),
    ],
)
async def test_an_unknown_topic_is_one_line_with_the_reason(
    admin: AdminCommand, arguments: tuple[str, ...]
) -> None:
    outcome = await admin.run(*arguments)
    assert (outcome.code, outcome.out) == (1, "")
    [line] = outcome.err.splitlines()
    assert "nope" in line
    assert line.endswith("(TOPIC_NOT_FOUND)")


async def test_topic_is_not_called_unknown_during_store_outage(
    admin: AdminCommand,
) -> None:
    outcome = await admin.run("segments", "list", "nope")
    assert (outcome.code, outcome.out) == (1, "")
    [line] = outcome.err.splitlines()
    assert "there is no topic 'nope' in metadata" in line
    assert f"storage at {admin.storage}: unreachable" in line
    assert line.endswith("(PEER_UNAVAILABLE)")


async def refusal(admin: AdminCommand, *arguments: str) -> str:
    """Why a topic is not created."""
    refused = await admin.run("topics", "create", *arguments, "--json")
    assert refused.code == 1, refused
    [outcome] = refused.document["topics"]
    return str(outcome["error"])


async def test_a_deleted_topic_comes_back_under_its_id(admin: AdminCommand) -> None:
    """Provided that the deletion has not started."""
    new = ("topics", "create", "orders", "--tiered", "--partitions", "2")
    [made] = (await admin.json(*new))["topics"]
    topic_id = made["topic_id"]
    assert "has the id" in await refusal(admin, "second", "--topic-id", topic_id)
    await admin.json("topics", "delete", "orders", "--yes")
    renamed = await refusal(admin, "second", "--partitions", "2", "--topic-id", topic_id)
    assert "written as 'orders'" in renamed
    [back] = (await admin.json(*new, "--topic-id", topic_id))["topics"]
    assert (back["topic_id"], back["error_reason"]) == (topic_id, None)
    [listed] = (await admin.json("topics", "list"))["topics"]
    assert (listed["topic_id"], listed["partition_count"]) == (topic_id, 2)


async def test_invalid_topic_id_is_rejected(admin: AdminCommand) -> None:
    refused = await admin.run("topics", "create", "orders", "--topic-id", "not an id")
    assert refused.code != 0
    assert "topic_id" in refused.out + refused.err
    assert (await admin.json("topics", "list"))["topics"] == []


async def test_a_tiered_topic_that_frees_no_disk_says_so(
    admin: AdminCommand, cluster_stub: Any
) -> None:
    async def notices(*words: str) -> int:
        done = await admin.run("topics", *words)
        assert done.code == 0, done
        return sum("set local.retention.ms" in line for line in done.out.splitlines())

    assert await notices("create", "tiered", "--tiered") == 1
    assert await notices("create", "diskless", "--kind=leader-based") == 0
    assert await notices("create", "plain") == 0
    assert await notices("alter", "plain", "--set=remote.storage.enable=true") == 1
    assert await notices("alter", "plain", "--set=local.retention.ms=1h") == 0
    change = pb.ConfigChange(
        key="log.local.retention.ms", value="1000", operation=pb.CONFIG_OPERATION_SET
    )
    request = pb.AlterConfigsRequest(resource_type=pb.CONFIG_RESOURCE_TYPE_BROKER, changes=[change])
    await call_unary(cluster_stub.AlterConfigs, request)
    assert await notices("alter", "plain", "--unset=local.retention.ms") == 0
