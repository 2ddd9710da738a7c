"""Every advertised version of every API is parsed and answered."""

import uuid
from typing import Final

import pytest
from aquifer_broker.app import BrokerNode
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from fixtures.api_requests import MEMBER, SECOND, error_codes, values_of
from fixtures.kafka_wire import KafkaWire
from kio.schema.errors import ErrorCode

VERSIONS: Final = [
    (api_key, version)
    for api_key, versions in SUPPORTED.items()
    for version in range(versions.lowest, versions.highest + 1)
]

EXPECTED: Final = {
    ApiKey.SASL_HANDSHAKE: ErrorCode.illegal_sasl_state,
    ApiKey.SASL_AUTHENTICATE: ErrorCode.illegal_sasl_state,
    ApiKey.DESCRIBE_ACLS: ErrorCode.security_disabled,
    ApiKey.CREATE_ACLS: ErrorCode.security_disabled,
    ApiKey.DELETE_ACLS: ErrorCode.security_disabled,
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: ErrorCode.resource_not_found,
    ApiKey.SHARE_ACKNOWLEDGE: ErrorCode.invalid_share_session_epoch,
    ApiKey.ADD_PARTITIONS_TO_TXN: ErrorCode.invalid_producer_id_mapping,
    ApiKey.ADD_OFFSETS_TO_TXN: ErrorCode.invalid_producer_id_mapping,
    ApiKey.END_TXN: ErrorCode.invalid_producer_id_mapping,
    ApiKey.TXN_OFFSET_COMMIT: ErrorCode.invalid_producer_id_mapping,
    ApiKey.DESCRIBE_TRANSACTIONS: ErrorCode.transactional_id_not_found,
    ApiKey.ALTER_REPLICA_LOG_DIRS: ErrorCode.log_dir_not_found,
    ApiKey.UNREGISTER_BROKER: ErrorCode.broker_id_not_registered,
    ApiKey.ELECT_LEADERS: ErrorCode.election_not_needed,
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: ErrorCode.no_reassignment_in_progress,
    ApiKey.CREATE_DELEGATION_TOKEN: ErrorCode.delegation_token_request_not_allowed,
    ApiKey.RENEW_DELEGATION_TOKEN: ErrorCode.delegation_token_request_not_allowed,
    ApiKey.EXPIRE_DELEGATION_TOKEN: ErrorCode.delegation_token_request_not_allowed,
    ApiKey.DESCRIBE_DELEGATION_TOKEN: ErrorCode.delegation_token_request_not_allowed,
    ApiKey.ADD_RAFT_VOTER: ErrorCode.unsupported_version,
    ApiKey.REMOVE_RAFT_VOTER: ErrorCode.unsupported_version,
    ApiKey.PRODUCE: ErrorCode.invalid_record,
    ApiKey.HEARTBEAT: ErrorCode.unknown_member_id,
    ApiKey.SYNC_GROUP: ErrorCode.unknown_member_id,
    ApiKey.LEAVE_GROUP: ErrorCode.unknown_member_id,
    ApiKey.DELETE_TOPICS: ErrorCode.unknown_topic_or_partition,
    ApiKey.DELETE_GROUPS: ErrorCode.group_id_not_found,
    ApiKey.OFFSET_DELETE: ErrorCode.group_id_not_found,
}


async def create(wire: KafkaWire, name: str) -> uuid.UUID:
    """Create a topic of two partitions and return its id."""
    topic = {
        "name": name,
        "num_partitions": 2,
        "replication_factor": 1,
        "assignments": [],
        "configs": [],
    }
    response = await wire.ask(
        ApiKey.CREATE_TOPICS, 7, {"topics": [topic], "timeout": SECOND * 60, "validate_only": False}
    )
    (created,) = response.topics
    assert created.error_code is ErrorCode.none
    topic_id: uuid.UUID = created.topic_id
    return topic_id


async def test_every_version_of_every_api_is_answered(broker: BrokerNode) -> None:
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic_id = await create(wire, "t")
        for api_key, version in VERSIONS:
            values = values_of(api_key, topic_id)
            if api_key is ApiKey.JOIN_GROUP:
                # A group of its own: an older one would wait for its first member.
                values["group_id"] = f"joined with v{version}"
            response = await wire.ask(api_key, version, values)
            codes = set(error_codes(response)) - {ErrorCode.none}
            expected = {EXPECTED[api_key]} if api_key in EXPECTED else set()
            if api_key is ApiKey.JOIN_GROUP and version >= 4:
                expected = {ErrorCode.member_id_required}
            assert codes == expected, (api_key, version, response)


async def test_exactly_the_served_apis_are_advertised(broker: BrokerNode) -> None:
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        values = values_of(ApiKey.API_VERSIONS, uuid.UUID(int=0))
        response = await wire.ask(ApiKey.API_VERSIONS, 4, values)
    advertised = {each.api_key: (each.min_version, each.max_version) for each in response.api_keys}
    # As Kafka does, for the sake of old clients.
    assert advertised.pop(ApiKey.PRODUCE) == (0, SUPPORTED[ApiKey.PRODUCE].highest)
    assert advertised == {
        int(api_key): tuple(versions)
        for api_key, versions in SUPPORTED.items()
        if api_key is not ApiKey.PRODUCE
    }


async def test_an_unknown_version_of_api_versions_is_answered_so_that_the_client_can_ask_again(
    broker: BrokerNode,
) -> None:
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        await wire.send_bytes(b"\x00\x12\x00\x63" + (0).to_bytes(4, "big") + b"\xff\xff\x00")
        response = await wire.receive(ApiKey.API_VERSIONS, 0)
        assert response.error_code is ErrorCode.unsupported_version
        assert [each.api_key for each in response.api_keys] == [ApiKey.API_VERSIONS]
        values = values_of(ApiKey.API_VERSIONS, uuid.UUID(int=0))
        again = await wire.ask(ApiKey.API_VERSIONS, 3, values)
        assert again.error_code is ErrorCode.none


@pytest.mark.parametrize(
    "frame",
    [
        b"\x7f\xff\x00\x00" + bytes(20),
        b"\x00\x03\x00\x63" + bytes(20),
        b"\x00\x03\x00\x0c" + bytes(3),
        b"",
    ],
    ids=["unknown api", "unknown version", "cut", "empty"],
)
async def test_malformed_request_closes_only_its_connection(
    broker: BrokerNode, frame: bytes
) -> None:
    async with (
        KafkaWire(broker.port("PLAINTEXT")) as wire,
        KafkaWire(broker.port("PLAINTEXT")) as other,
    ):
        await wire.send_bytes(frame)
        with pytest.raises(EOFError):
            await wire.receive_bytes()
        values = values_of(ApiKey.API_VERSIONS, uuid.UUID(int=0))
        assert (await other.ask(ApiKey.API_VERSIONS, 0, values)).api_keys


async def test_pipelined_requests_are_answered_in_order(broker: BrokerNode) -> None:
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        topic_id = await create(wire, "t")
        slow = {**values_of(ApiKey.FETCH, topic_id), "min_bytes": 1, "max_wait": SECOND * 0.2}
        await wire.send(ApiKey.FETCH, 12, slow)
        await wire.send(ApiKey.METADATA, 12, values_of(ApiKey.METADATA, topic_id))
        await wire.send(ApiKey.HEARTBEAT, 4, MEMBER)
        fetched = await wire.receive(ApiKey.FETCH, 12)
        assert fetched.responses[0].partitions[0].records == b""
        assert (await wire.receive(ApiKey.METADATA, 12)).topics[0].name == "t"
        heartbeat = await wire.receive(ApiKey.HEARTBEAT, 4)
        assert heartbeat.error_code is ErrorCode.unknown_member_id
