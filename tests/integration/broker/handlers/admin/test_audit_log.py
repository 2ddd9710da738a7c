"""Each change is in exactly one audit event, whether it comes from a Kafka client or from `aquifer`."""

import json
import shlex
from unittest.mock import ANY

import pytest
import structlog
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.errors import UnavailableError
from fixtures.apache_kafka.differential import new_topic
from fixtures.api_requests import ANY_ACL, error_codes
from fixtures.broker.logs import client_batch
from fixtures.clients.kafka_security import User, acl, secure_properties, upsertion
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster
from structlog.testing import LogCapture

RETENTION = {"key": "retention.ms", "operation": "SET", "value": "1000000"}


class Log:
    def __init__(self):
        self.capture = LogCapture()
        self.all = []

    def changes(self, principal, action):
        """Those since the last call, which must all be in at most one event."""
        events, self.capture.entries = self.capture.entries, []
        self.all += events
        if not (found := [each for each in events if "changes" in each]):
            return []
        [event] = found
        assert (event["principal"], event["action"].split("/")[-1]) == (principal, action)
        assert "127.0.0.1" in event.get("client", event.get("peer"))
        return event["changes"]


@pytest.fixture
def log(monkeypatch):
    made = Log()
    logger = structlog.wrap_logger(
        None, processors=[made.capture], wrapper_class=structlog.make_filtering_bound_logger(0)
    )
    monkeypatch.setattr("aquifer_rpc.auth.audit.logger", logger)
    return made


async def test_changes_through_a_broker_and_through_the_command(tmp_path, metadata_dsn, log):
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start()
        await cluster.start_broker(1, secure_properties() | {"auto.create.topics.enable": "true"})
        admin = User(cluster.nodes[1].port("PLAINTEXT"))

        async def changes(api, version, **fields):
            await admin.ask(api, version, **fields)
            return log.changes("User:admin", api.name.title().replace("_", ""))

        await change_topics(admin, log, changes)
        await change_access(admin, log, changes)
        await use_the_command(cluster, log)
    assert "s3cret" not in json.dumps(log.all)
    assert repr(upsertion("carol")["salted_password"])[2:-1] not in str(log.all)


async def change_topics(admin, log, changes):
    topic = new_topic("t") | {"configs": [{"name": "retention.ms", "value": "1000000"}]}
    topics = [topic, new_topic("not\nvalid")]
    assert await changes(ApiKey.CREATE_TOPICS, 7, topics=topics, validate_only=True) == []
    [created] = await changes(ApiKey.CREATE_TOPICS, 7, topics=topics)
    assert created == {"topic": "t", "topic_id": ANY, "partitions": 1, "configs": [RETENTION]}
    assert await changes(ApiKey.CREATE_TOPICS, 7, topics=topics) == []

    more = {"topics": [{"name": "t", "count": 2, "assignments": None}], "validate_only": False}
    assert await changes(ApiKey.CREATE_PARTITIONS, 3, **more) == [{"topic": "t", "partitions": 2}]

    data = [{"name": "t", "partition_data": [{"index": 0, "records": client_batch()}]}]

    async def produced():
        return not any(error_codes(await admin.ask(ApiKey.PRODUCE, 9, acks=-1, topic_data=data)))

    await eventually(produced)
    cut = [{"name": "t", "partitions": [{"partition_index": n, "offset": -1} for n in (0, 9)]}]
    assert await changes(ApiKey.DELETE_RECORDS, 2, topics=cut) == [
        {"topic": "t", "partition": 0, "offset": -1, "log_start_offset": 1}
    ]

    def resource(kind, name, key, value):
        configs = [{"name": key, "config_operation": 0, "value": value}]
        return {"resource_type": kind, "resource_name": name, "configs": configs}

    resources = [
        resource(2, "t", "retention.ms", "1000000"),
        resource(4, "", "log.retention.ms", "7654321"),
        resource(4, "1", "ssl.key.password", "s3cret"),
    ]
    without_value = {"key": "log.retention.ms", "operation": "SET"}
    for api in (ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS):
        assert await changes(api, 1, resources=resources, validate_only=True) == []
        assert await changes(api, 1, resources=resources, validate_only=False) == [
            {"resource_type": "TOPIC", "resource_name": "t", "configs": [RETENTION]},
            {"resource_type": "BROKER", "resource_name": "", "configs": [without_value]},
        ]

    moves = [{"partition_index": 0, "replicas": [1]}, {"partition_index": 1, "replicas": [7]}]
    assert await changes(
        ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, topics=[{"name": "t", "partitions": moves}]
    ) == [{"topic": "t", "partition": 0, "replicas": [1]}]

    assert await changes(ApiKey.DELETE_TOPICS, 5, topic_names=["t", "none"]) == [
        {"topic": "t", "topic_id": created["topic_id"]}
    ]

    await admin.metadata("automatic", create=True)
    assert await eventually(lambda: log.changes("User:admin", "Metadata")) == [
        {"topic": "automatic", "topic_id": ANY, "partitions": 1}
    ]


async def change_access(admin, log, changes):
    await admin.add_acls(acl("alice", "read topic t"))
    [added] = log.changes("User:admin", "CreateAcls")
    assert await changes(ApiKey.DELETE_ACLS, 3, filters=[ANY_ACL, ANY_ACL]) == [added]
    assert added["principal"] == "User:alice"
    assert log.all[-1]["changed"] == ["ALLOW User:alice from * READ TOPIC LITERAL t"]

    carol, api = (
        {"user": "carol", "mechanism": "SCRAM-SHA-256"},
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
    )
    weak = upsertion("dave", iterations=1)
    assert await changes(api, 0, deletions=[], upsertions=[upsertion("carol"), weak]) == [
        carol | {"operation": "SET"}
    ]
    assert await changes(api, 0, deletions=[{"name": "carol", "mechanism": 1}], upsertions=[]) == [
        carol | {"operation": "DELETE"}
    ]

    def entry(*users):
        entity = [{"entity_type": "user", "entity_name": each} for each in users]
        return {
            "entity": entity,
            "ops": [{"key": "producer_byte_rate", "value": 9e3, "remove": False}],
        }

    entries = [entry("alice"), entry("two", "users")]
    assert await changes(ApiKey.ALTER_CLIENT_QUOTAS, 1, entries=entries, validate_only=True) == []
    assert await changes(ApiKey.ALTER_CLIENT_QUOTAS, 1, entries=entries, validate_only=False) == [
        {"entity": {"user": "alice"}, "key": "producer_byte_rate", "value": 9000}
    ]
    assert log.all[-1]["changed"] == ["user=alice producer_byte_rate=9000"]

    await User(admin.port, "alice").ask(ApiKey.DELETE_TOPICS, 5, topic_names=["automatic"])
    assert log.changes("User:alice", "DeleteTopics") == []
    assert (log.all[-1]["allowed"], log.all[-1]["resources"]) == (False, [ANY])


async def use_the_command(cluster, log):
    async def changes(action, *words):
        await cluster.json(shlex.join(["aquifer", "topics", *words]))
        return log.changes("anonymous", action)

    [created] = await changes("CreateTopics", "create", "u", "--config", "retention.ms=1000000")
    assert (created["topic"], created["partitions"]) == ("u", 1)
    assert RETENTION in created["configs"]
    assert await changes("AlterConfigs", "alter", "u", "--set", "retention.ms=1000000") == [
        {"resource_type": "TOPIC", "resource_name": "u", "configs": [RETENTION]}
    ]
    assert await changes("CreatePartitions", "alter", "u", "--partitions", "3") == [
        {"topic": "u", "partitions": 3}
    ]
    for name, validate_only in (("u", False), ("v", True)):
        topics = [pb.NewTopic(name=name, num_partitions=1, replication_factor=1)]
        await cluster.stub.CreateTopics(
            pb.CreateTopicsRequest(topics=topics, validate_only=validate_only)
        )
    assert log.changes("anonymous", "CreateTopics") == []
    moves = [{"topic": "u", "partition": 0, "replicas": [1]}]
    await cluster.stub.ReassignPartitions(pb.ReassignPartitionsRequest(reassignments=moves))
    assert log.changes("anonymous", "ReassignPartitions") == moves
    assert await changes("DeleteTopics", "delete", "u", "--yes") == [
        {"topic": "u", "topic_id": created["topic_id"]}
    ]


async def test_a_change_whose_answer_is_lost_is_listed_as_unconfirmed(
    start_broker, cluster_metadata, log, monkeypatch
):
    admin = User((await start_broker(**secure_properties())).port("PLAINTEXT"))
    await admin.create("t")
    log.changes("User:admin", "CreateTopics")
    delete = cluster_metadata.delete_topics

    async def without_answer(*args):
        await delete(*args)
        raise UnavailableError("the connection was reset")

    monkeypatch.setattr(cluster_metadata, "delete_topics", without_answer)
    await admin.ask(ApiKey.DELETE_TOPICS, 5, topic_names=["t"])
    assert log.changes("User:admin", "DeleteTopics") == [
        {"topic": "t", "topic_id": None, "unconfirmed": True}
    ]
