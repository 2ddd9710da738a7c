"""ClusterMetadataService on a real PostgreSQL: past a limit the caller gets an error that names it,
and nothing is stored.
"""

from dataclasses import replace
from typing import Any

import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.bounds import stored
from aquifer_core.bounds.bound import Bound
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.client.calls import call_unary
from fixtures.metadata.cluster_calls import CURRENT_FEATURES, Stub, create, register, snapshot

pytestmark = pytest.mark.wide

TOPIC, BROKER = pb.CONFIG_RESOURCE_TYPE_TOPIC, pb.CONFIG_RESOURCE_TYPE_BROKER
RESOURCES = [(TOPIC, "t"), (BROKER, "1"), (BROKER, ""), (BROKER, "group/g")]


def notes(count: int, size_bytes: int, prefix: str = "") -> dict[str, str]:
    return {f"aquifer.{prefix}{number}": "x" * size_bytes for number in range(count)}


def alteration(kind: Any, name: str, configs: Any, **fields: Any) -> pb.AlterConfigsRequest:
    changes = [
        pb.ConfigChange(
            key=key,
            value=value,
            operation=pb.CONFIG_OPERATION_DELETE if value is None else pb.CONFIG_OPERATION_SET,
        )
        for key, value in configs.items()
    ]
    return pb.AlterConfigsRequest(resource_type=kind, resource_name=name, changes=changes, **fields)


def registration(**fields: Any) -> pb.RegisterBrokerRequest:
    fields.setdefault("features", CURRENT_FEATURES)
    broker = pb.Broker(broker_id=2, incarnation=str(KafkaUuid.random()), **fields)
    return pb.RegisterBrokerRequest(broker=broker)


def new_topics(*counts: int, **fields: Any) -> pb.CreateTopicsRequest:
    return pb.CreateTopicsRequest(
        topics=[
            pb.NewTopic(name=f"n{number}", num_partitions=count, replication_factor=1, **fields)
            for number, count in enumerate(counts)
        ]
    )


async def refused(stub: Stub, request: Any, problem: Bound | str) -> None:
    version = (await snapshot(stub)).version
    method = getattr(stub, type(request).__name__.removesuffix("Request"))
    with pytest.raises(InvalidRequestError) as caught:
        await call_unary(method, request)
    assert (problem if isinstance(problem, str) else problem.name) in caught.value.message
    assert (await snapshot(stub)).version == version


@pytest.fixture
async def stub(cluster_stub: Stub) -> Stub:
    await register(cluster_stub, 1)
    await create(cluster_stub, "t")
    return cluster_stub


async def test_configs_of_every_kind_of_resource_are_bounded(stub: Stub) -> None:
    oversized: list[tuple[dict[str, str], Bound | str]] = [
        ({"aquifer." + "k" * 993: ""}, stored.CONFIG_KEY),
        ({"aquifer.a": "é" * 16_384}, stored.CONFIG_VALUE),
        (notes(1_001, 1), stored.CONFIG_COUNT),
        (notes(9, 30_000), stored.CONFIG_SIZE),
        ({"aquifer.a": "a\0b"}, "NUL"),
        ({"aquifer.\0": "a"}, "NUL"),
    ]
    for configs, problem in oversized:
        for resource in RESOURCES:
            await refused(stub, alteration(*resource, configs), problem)
        await refused(stub, alteration(TOPIC, "t", configs, validate_only=True), problem)
        result = await create(stub, "new", configs=configs)
        assert result.error_reason == "INVALID_CONFIGURATION"
        assert (problem if isinstance(problem, str) else problem.name) in result.error_message


async def test_totals_count_what_is_stored_already(stub: Stub) -> None:
    for resource in RESOURCES:
        await call_unary(stub.AlterConfigs, alteration(*resource, notes(7, 32_767)))
        await refused(stub, alteration(*resource, notes(1, 32_767, "b")), stored.CONFIG_SIZE)
        await refused(stub, alteration(*resource, notes(994, 0, "b")), stored.CONFIG_COUNT)
        await call_unary(stub.AlterConfigs, alteration(*resource, notes(993, 0, "b")))
    answer = await call_unary(stub.AlterConfigs, alteration(TOPIC, "t", {"retention.ms": "1"}))
    assert len(answer.configs) == 1_001


async def test_a_list_cannot_be_appended_past_the_limit(stub: Stub) -> None:
    def append(first: int, count: int, times: int = 1) -> pb.AlterConfigsRequest:
        request = alteration(TOPIC, "t", {})
        change = pb.ConfigChange(
            key="leader.replication.throttled.replicas",
            value=",".join(f"{number}:1" for number in range(first, first + count)),
            operation=pb.CONFIG_OPERATION_APPEND,
        )
        request.changes.extend([change] * times)
        return request

    await call_unary(stub.AlterConfigs, append(0, 3_000))
    await refused(stub, append(3_000, 3_000), stored.CONFIG_VALUE)
    await refused(stub, append(0, 1, times=101), stored.LIST_CHANGES)


async def test_the_configs_of_the_whole_cluster_are_bounded(
    stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    bound = replace(stored.LARGE_CONFIGS_SIZE, most=25_000)
    monkeypatch.setattr(stored, "LARGE_CONFIGS_SIZE", bound)
    large = notes(1, 10_000)
    await call_unary(stub.AlterConfigs, alteration(BROKER, "group/g", large))
    results = (await call_unary(stub.CreateTopics, new_topics(1, 1, configs=large))).results
    assert [each.error_reason for each in results] == ["", "INVALID_CONFIGURATION"]
    await refused(stub, alteration(TOPIC, "t", large), bound)
    await call_unary(stub.AlterConfigs, alteration(TOPIC, "t", notes(1, 4_000)))
    await call_unary(stub.DeleteTopics, pb.DeleteTopicsRequest(names=["n0"]))
    await call_unary(stub.AlterConfigs, alteration(TOPIC, "t", large))


@pytest.mark.parametrize(
    ("limit", "prefix", "other"),
    [("CONFIGURED_GROUPS", "group/", "7"), ("CONFIGURED_BROKERS", "", "group/7")],
)
async def test_the_number_of_config_resources_is_bounded(
    stub: Stub, monkeypatch: pytest.MonkeyPatch, limit: str, prefix: str, other: str
) -> None:
    bound = replace(getattr(stored, limit), most=2)
    monkeypatch.setattr(stored, limit, bound)
    for name in (other, "", f"{prefix}1", f"{prefix}2"):
        await call_unary(stub.AlterConfigs, alteration(BROKER, name, {"a": "b"}))
    await refused(stub, alteration(BROKER, f"{prefix}3", {"a": "b"}), bound)
    await call_unary(stub.AlterConfigs, alteration(BROKER, f"{prefix}2", {"a": "c"}))
    await call_unary(stub.AlterConfigs, alteration(BROKER, f"{prefix}1", {"a": None}))
    await call_unary(stub.AlterConfigs, alteration(BROKER, f"{prefix}3", {"a": "b"}))
    assert f"{prefix}1" not in (await snapshot(stub)).snapshot.broker_configs


async def test_oversized_and_unstorable_requests_are_refused(stub: Stub) -> None:
    await create(stub, "u")
    many = stored.CHANGED_PARTITIONS.most + 1
    assignments = [pb.ReplicaAssignment(partition=each, replicas=[1]) for each in range(10_001)]
    grown = [pb.NewPartitions(name=name, total_count=5_002) for name in "tu"]
    moved = pb.PartitionReassignment(topic="t", replicas=range(101))
    requests: list[tuple[Any, Bound | str]] = [
        (new_topics(5_000, 5_000, 1), stored.NEW_PARTITIONS),
        (new_topics(-1, assignments=assignments), stored.NEW_PARTITIONS),
        (new_topics(*[0] * 10_001), stored.TOPICS_PER_REQUEST),
        (pb.CreatePartitionsRequest(topics=grown), stored.NEW_PARTITIONS),
        (pb.CreatePartitionsRequest(topics=grown * 5_001), stored.TOPICS_PER_REQUEST),
        (pb.DeleteTopicsRequest(names=["t"] * 10_001), stored.TOPICS_PER_REQUEST),
        (alteration(TOPIC, "t", dict.fromkeys(notes(10_001, 0))), stored.CONFIG_CHANGES),
        (alteration(BROKER, "group/" + "g" * 2_501, {"a": "b"}), stored.CONFIG_RESOURCE_NAME),
        (
            pb.ElectLeadersRequest(partitions=[pb.TopicPartition()] * many),
            stored.CHANGED_PARTITIONS,
        ),
        (
            pb.ReassignPartitionsRequest(reassignments=[pb.PartitionReassignment()] * many),
            stored.CHANGED_PARTITIONS,
        ),
        (
            pb.AlterPartitionsRequest(changes=[pb.AlterPartitionRequest()] * many),
            stored.CHANGED_PARTITIONS,
        ),
        (pb.ReportReplicasRequest(reports=[pb.ReplicaReport()] * many), stored.CHANGED_PARTITIONS),
        (pb.ReassignPartitionsRequest(reassignments=[moved]), stored.REPLICAS),
        (pb.AlterPartitionsRequest(changes=[{"isr": range(1_001)}]), stored.BROKERS),
        (registration(endpoints=[{}] * 101), stored.BROKER_LISTENERS),
        (registration(log_dirs=["a"] * 1_001), stored.BROKER_LOG_DIRS),
        (registration(rack="r" * 1_001), stored.BROKER_FIELD),
        (registration(endpoints=[{"host": "h" * 1_001}]), stored.BROKER_FIELD),
        (registration(features=["f" * 100] * 1_000), stored.BROKER_REGISTRATION),
        (registration(rack="a\0"), "the rack contains a NUL"),
        (alteration(BROKER, "group/\0", {"a": "b"}), "contains a NUL"),
        (pb.DescribeConfigsRequest(resource_type=TOPIC, resource_name="\0"), "contains a NUL"),
        (pb.DeleteTopicsRequest(names=["t", "\0"]), "contains a NUL"),
        (pb.CreatePartitionsRequest(topics=[pb.NewPartitions(name="\0")]), "contains a NUL"),
        (pb.ElectLeadersRequest(partitions=[pb.TopicPartition(topic="\0")]), "contains a NUL"),
    ]
    for request, problem in requests:
        await refused(stub, request, problem)


async def test_one_topic_past_a_limit_does_not_fail_the_others(stub: Stub) -> None:
    request = new_topics(2**31 - 1, 1, 1, 1, 1, 1, 1)
    request.topics[1].replication_factor = 101
    request.topics[2].name = "a\0"
    request.topics[3].name = "n" * 3_000_000
    request.topics[5].name = "n4"
    request.topics[6].name = "t"
    results = (await call_unary(stub.CreateTopics, request)).results
    assert [each.error_reason for each in results] == [
        *("INVALID_PARTITIONS", "INVALID_REPLICATION_FACTOR", "INVALID_TOPIC", "INVALID_TOPIC"),
        *("", "TOPIC_ALREADY_EXISTS", "TOPIC_ALREADY_EXISTS"),
    ]
    assert "max_partitions_per_topic" in results[0].error_message
    assert [each.name for each in (await snapshot(stub)).snapshot.topics] == ["n4", "t"]


async def test_a_request_extends_a_topic_once(stub: Stub) -> None:
    """Each success returns the whole topic, so repeats would multiply the work."""
    topics = [pb.NewPartitions(name="t", total_count=count) for count in (1, 2, 3)]
    results = (
        await call_unary(stub.CreatePartitions, pb.CreatePartitionsRequest(topics=topics))
    ).results
    assert [each.error_reason for each in results] == ["INVALID_PARTITIONS", "", "INVALID_REQUEST"]


async def test_the_largest_topic_can_be_created(stub: Stub) -> None:
    [result] = (await call_unary(stub.CreateTopics, new_topics(10_000), deadline_s=60)).results
    assert len(result.topic.partitions) == 10_000


async def test_a_change_whose_states_do_not_fit_the_response_is_reported_as_done(
    stub: Stub,
) -> None:
    names = [f"n{number}" for number in range(20)]
    for name in names:
        await create(stub, name, configs=notes(8, 30_000))
    request = pb.CreatePartitionsRequest(
        topics=[pb.NewPartitions(name=name, total_count=2) for name in names]
    )
    results = (await call_unary(stub.CreatePartitions, request)).results
    assert [(each.name, each.error_reason) for each in results] == [(name, "") for name in names]
    results = (await call_unary(stub.CreatePartitions, request)).results
    assert {each.error_reason for each in results} == {"INVALID_PARTITIONS"}


async def test_brokers_and_clock_reports_are_counted(
    stub: Stub, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = "aquifer_metadata.adapters.postgres.cluster"
    monkeypatch.setattr(f"{package}.brokers.BROKERS", replace(stored.BROKERS, most=1))
    monkeypatch.setattr(f"{package}.clocks.SKEWED_CLOCKS", replace(stored.SKEWED_CLOCKS, most=1))
    await refused(stub, registration(), stored.BROKERS)
    await register(stub, 1)
    for _ in range(2):
        await call_unary(
            stub.ReportClock, pb.ReportClockRequest(skew=pb.ClockSkew(process="a", skew_ms=9))
        )
    another = pb.ReportClockRequest(skew=pb.ClockSkew(process="b", skew_ms=9))
    await refused(stub, another, stored.SKEWED_CLOCKS)
