"""Every advertised Kafka API with no, the wrong and the right identity."""

import uuid

import pytest
from aquifer_broker.handlers.authorization.rules.table import RULES
from aquifer_broker.peers.messages import REQUEST_HEADER, RequestKind
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME
from fixtures.apache_kafka.differential import new_topic
from fixtures.api_requests import SECOND, error_codes, values_of
from fixtures.broker.logs import client_batch
from fixtures.clients.kafka_security import (
    NEEDS,
    User,
    acl,
    denials,
    secure_properties,
    wrong_decisions,
)
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.raw_batches import raw_batch
from kio.schema.errors import ErrorCode


@pytest.fixture
async def node(start_broker):
    return await start_broker(**secure_properties())


@pytest.fixture
def admin(node):
    return User(node.port("PLAINTEXT"))


@pytest.fixture
def alice(admin):
    return User(admin.port, "alice")


@pytest.fixture
async def advertised(admin):
    async with KafkaWire(admin.port) as wire:
        listed = (await wire.ask(ApiKey.API_VERSIONS, 0, {})).api_keys
    found = {ApiKey(each.api_key): range(each.min_version, each.max_version + 1) for each in listed}
    return found | {ApiKey.PRODUCE: found[ApiKey.PRODUCE][3:]}  # v0 to v2 are only advertised


def produce(user, *names, acks=-1, records=None):
    data = [{"index": 0, "records": records or client_batch()}]
    return user.ask(
        ApiKey.PRODUCE,
        9,
        acks=acks,
        topic_data=[{"name": name, "partition_data": data} for name in names],
    )


async def test_only_negotiation_is_served_without_an_identity(admin, advertised):
    served = set()
    for api, versions in advertised.items():
        async with KafkaWire(admin.port) as wire:
            try:
                await wire.ask(api, versions[-1], values_of(api, uuid.UUID(int=9)))
                served.add(api)
            except EOFError, ConnectionError:
                pass
    assert served == {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE}


async def test_every_version_of_every_api_needs_exactly_its_permissions(admin, advertised):
    assert advertised.keys() == RULES.keys() == NEEDS.keys()
    assert "\n".join(await wrong_decisions(admin.port, advertised)) == ""


async def test_a_mixed_produce_writes_only_the_allowed_topic(node, admin, alice):
    for name in "tu":
        await admin.create(name)
    await admin.set_acls(acl("alice", "write topic t"))
    response = await produce(alice, "u", "t", "missing")
    assert {each.name: denials(each) for each in response.responses} == {
        "t": set(),
        "u": {"topic"},
        "missing": {"topic"},
    }
    with pytest.raises(EOFError):
        await produce(alice, "u", "t", acks=0)
    assert denials(await produce(alice, "t", records=raw_batch(flags=0x10))) == {"transactional_id"}
    assert [node.services.partitions.get(name, 0).log.log_end_offset for name in "tu"] == [2, 0]


async def test_an_earlier_grant_covers_no_other_user_or_transaction_and_ends_with_its_acl(
    admin, alice
):
    request = values_of(ApiKey.PRODUCE, await admin.create("t"))
    await admin.set_acls(acl("alice", "write topic t"))
    async with alice.connect() as wire:
        assert denials(await wire.ask(ApiKey.PRODUCE, 13, request)) == set()
        assert denials(await User(admin.port, "bob").ask(ApiKey.PRODUCE, 13, **request)) == {
            "topic"
        }
        assert denials(await wire.ask(ApiKey.PRODUCE, 13, request | {"transactional_id": "x"})) == {
            "transactional_id"
        }
        await admin.set_acls()
        assert denials(await wire.ask(ApiKey.PRODUCE, 13, request)) == {"topic"}


async def test_listings_omit_what_may_not_be_described(admin, alice):
    topic_id, hidden_id = await admin.create("t"), await admin.create("u")
    await admin.set_acls(
        *(acl("alice", f"describe {kind} t") for kind in ("topic", "group", "transactional_id"))
    )
    for name in "tu":
        commit = values_of(ApiKey.OFFSET_COMMIT, topic_id) | {"group_id": name}
        commit["topics"].append(commit["topics"][0] | {"name": "u"})
        await admin.ask(ApiKey.OFFSET_COMMIT, 8, **commit)
        await admin.ask(
            ApiKey.INIT_PRODUCER_ID, 4, transactional_id=name, transaction_timeout=SECOND
        )
    for user, names in ((admin, {"t", "u"}), (alice, {"t"})):
        assert await user.visible() == names
        assert {each.group_id for each in (await user.ask(ApiKey.LIST_GROUPS, 3)).groups} == names
        listed = await user.ask(ApiKey.LIST_TRANSACTIONS, 0)
        assert {each.transactional_id for each in listed.transaction_states} == names
        [new] = (
            await user.ask(ApiKey.OFFSET_FETCH, 8, groups=[{"group_id": "t", "topics": None}])
        ).groups
        old = await user.ask(ApiKey.OFFSET_FETCH, 7, group_id="t", topics=None)
        assert {each.name for each in old.topics} == {each.name for each in new.topics} == names
    page = await alice.ask(
        ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, topics=[], response_partition_limit=2
    )
    assert ([each.name for each in page.topics], page.next_cursor) == (["t"], None)
    assert [denials(each) for each in (await alice.metadata("u", version=0)).topics] == [{"topic"}]
    for name in (None, "t"):
        wanted = [{"name": name, "topic_id": hidden_id}]
        [found] = (
            await alice.ask(
                ApiKey.METADATA, 12, topics=wanted, include_topic_authorized_operations=False
            )
        ).topics
        assert (found.name, denials(found)) == (name, {"topic"})


async def test_automatic_creation_needs_create(admin, alice):
    await admin.set_acls(acl("alice", "describe topic *"), acl("alice", "create topic a*"))
    assert denials(await alice.metadata("a1", "b1", create=True)) == {"topic"}
    assert await eventually(admin.visible) == {"a1"}


async def test_a_regular_expression_matches_only_visible_topics(admin, alice):
    topic_id, _ = await admin.create("t"), await admin.create("u")
    await admin.set_acls(acl("alice", "read topic t"), acl("*", "read group consumer"))
    api = ApiKey.CONSUMER_GROUP_HEARTBEAT
    joined = await alice.ask(
        api,
        1,
        **values_of(api, topic_id) | {"subscribed_topic_names": [], "subscribed_topic_regex": ".*"},
    )
    assert [each.topic_id for each in joined.assignment.topic_partitions] == [topic_id]
    api = ApiKey.CONSUMER_GROUP_DESCRIBE
    assert denials(await alice.ask(api, 1, **values_of(api, topic_id))) == set()
    assert denials(await User(admin.port, "bob").ask(api, 1, **values_of(api, topic_id))) == {
        "topic"
    }


async def test_a_revocation_reaches_an_open_share_session(admin, alice):
    topic_id = await admin.create("t")
    await admin.set_acls(acl("alice", "read topic t"), acl("alice", "read group share"))
    request = values_of(ApiKey.SHARE_FETCH, topic_id)
    async with alice.connect() as wire:
        await wire.ask(
            ApiKey.SHARE_GROUP_HEARTBEAT, 1, values_of(ApiKey.SHARE_GROUP_HEARTBEAT, topic_id)
        )
        assert not any(error_codes(await wire.ask(ApiKey.SHARE_FETCH, 1, request)))
        await admin.set_acls(acl("alice", "read group share"))
        await produce(admin, "t")
        response = await wire.ask(
            ApiKey.SHARE_FETCH, 1, request | {"share_session_epoch": 1, "topics": []}
        )
        assert (denials(response), response.responses[0].partitions[0].records) == ({"topic"}, b"")
        batch = {"first_offset": 0, "last_offset": 0, "acknowledge_types": [1]}
        request["topics"][0]["partitions"][0]["acknowledgement_batches"] = [batch]
        assert denials(
            await wire.ask(ApiKey.SHARE_ACKNOWLEDGE, 1, request | {"share_session_epoch": 2})
        ) == {"topic"}


@pytest.mark.parametrize(
    ("name", "knows_client_id"), [("admin", False), ("alice", True), ("admin", True)]
)
async def test_a_broker_needs_its_principal_and_its_registration(
    node, admin, name, knows_client_id
):
    is_broker = name == "admin" and knows_client_id
    topic_id = await admin.create("t")
    await admin.set_acls(acl("alice", "all topic *"), acl("alice", "alter cluster"))
    client_id = node.services.identity.client_id if knows_client_id else "broker-1-guessed"
    commit = values_of(ApiKey.WRITE_TXN_MARKERS, topic_id)
    commit["markers"][0]["transaction_result"] = True
    fetch = values_of(ApiKey.FETCH, topic_id) | {"replica_state": {"replica_id": 1}}
    async with User(admin.port, name).connect() as wire:
        wire.client_id = client_id
        for request in ((ApiKey.WRITE_TXN_MARKERS, 1, commit), (ApiKey.FETCH, 17, fetch)):
            assert denials(await wire.ask(*request)) == (set() if is_broker else {"cluster"})
    for kind in RequestKind:
        async with User(admin.port, name).connect() as wire:
            await wire.send_bytes(
                REQUEST_HEADER.pack(kind, 99, 0, len(client_id), 0) + client_id.encode()
            )
            if is_broker:
                assert (await wire.receive_bytes())[-1] == ErrorCode.unsupported_version
            else:
                with pytest.raises(EOFError):
                    await wire.receive_bytes()


async def test_a_client_cannot_write_a_commit_marker_without_security_either(broker):
    request = values_of(ApiKey.WRITE_TXN_MARKERS, None)
    request["markers"][0]["transaction_result"] = True
    async with KafkaWire(broker.port("PLAINTEXT")) as wire:
        assert denials(await wire.ask(ApiKey.WRITE_TXN_MARKERS, 1, request)) == {"cluster"}


async def test_only_an_acl_with_its_name_opens_the_metadata_topic(admin, alice):
    await admin.set_acls(
        *(acl("alice", each) for each in ("all topic *", "all topic __*", "all cluster"))
    )
    assert denials(await alice.ask(ApiKey.CREATE_TOPICS, 7, topics=[new_topic(DEFAULT_NAME)])) == {
        "topic"
    }
    await admin.create(DEFAULT_NAME)
    assert denials(await produce(alice, DEFAULT_NAME)) == {"topic"}
    assert denials(await alice.ask(ApiKey.DELETE_TOPICS, 5, topic_names=[DEFAULT_NAME])) == {
        "topic"
    }
    await admin.set_acls(acl("alice", f"write topic {DEFAULT_NAME}"))
    assert denials(await produce(alice, DEFAULT_NAME)) == set()
