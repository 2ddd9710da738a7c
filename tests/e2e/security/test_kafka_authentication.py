"""SASL and certificates on the Kafka listeners, for clients and between brokers."""

import asyncio
import ssl

import pytest
from aquifer_broker.config.keys.security_keys import AUTHORIZER
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.security.mechanisms import log_in
from aquifer_manager.adapters.failure_topic import KafkaFailureTopic
from confluent_kafka import Producer
from fixtures.api_requests import ANY_ACL, error_codes
from fixtures.broker.logs import client_batch
from fixtures.clients.kafka_security import (
    PLAIN_MODULE,
    User,
    acl,
    client_properties,
    denials,
    password_of,
    secure_properties,
    upsertion,
)
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.tls_authority import Authority, TlsFolder
from kio.schema.errors import ErrorCode
from structlog.testing import capture_logs

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN")
CLOSED = (EOFError, OSError)


@pytest.fixture
def from_file(tmp_path):
    path = tmp_path / "users"
    path.write_text("".join(f"{name}={password_of(name)}\n" for name in ("admin", "alice")))
    return {
        "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": ",".join(MECHANISMS),
        "aquifer.sasl.users.file": str(path),
        "aquifer.sasl.inter.broker.user": "admin",
        "authorizer.class.name": AUTHORIZER,
        "super.users": "User:admin",
    }


@pytest.mark.parametrize("mechanism", MECHANISMS)
async def test_a_stock_producer_and_a_follower_log_in(start_broker, from_file, mechanism):
    nodes = [
        await start_broker(each, **from_file, sasl_mechanism_inter_broker_protocol=mechanism)
        for each in (1, 2)
    ]
    assert list(nodes[0].servers) == ["PLAINTEXT"]
    admin = User(nodes[0].port("PLAINTEXT"))
    await admin.create("t", replication_factor=2)
    await admin.set_acls(acl("alice", "write topic t"))
    await eventually(lambda: nodes[1].services.security.cache.state.acls)

    def produce():
        producer = Producer(
            {
                "bootstrap.servers": f"127.0.0.1:{admin.port}",
                **client_properties("alice", mechanism),
                "enable.idempotence": True,
            }
        )
        producer.produce("t", bytes(100_000), partition=0)
        assert producer.flush(60) == 0

    await asyncio.to_thread(produce)
    await eventually(
        lambda: all(each.services.partitions.get("t", 0).log.log_end_offset == 1 for each in nodes)
    )
    for name, password in (("alice", "wrong"), ("unknown", "wrong"), ("unknown", "")):
        async with KafkaWire(admin.port) as wire:
            with pytest.raises(ConnectionError, match="authentication as"):
                await log_in(wire.ask, mechanism, name, password)
            with pytest.raises(CLOSED):
                await wire.ask(ApiKey.API_VERSIONS, 0, {})


async def test_the_manager_publishes_failed_deletions(start_broker, from_file):
    node = await start_broker(**from_file)
    port, security = node.port("PLAINTEXT"), client_properties("alice", "SCRAM-SHA-512")
    await User(port).set_acls(
        acl("alice", "create topic failed"), acl("alice", "write topic failed")
    )
    async with KafkaFailureTopic(f"127.0.0.1:{port}", "failed", security) as topic:
        await topic.publish("key", b"value")
    assert node.services.partitions.get("failed", 0).log.log_end_offset == 1


async def test_brokers_replicate_while_the_inter_broker_protocol_changes(start_broker, from_file):
    shared = from_file | {
        "listeners": "OLD://127.0.0.1:0,NEW://127.0.0.1:0",
        "listener.security.protocol.map": "OLD:PLAINTEXT,NEW:SASL_PLAINTEXT",
        "authorizer.class.name": "",
    }
    nodes = [
        await start_broker(1, **shared),
        await start_broker(2, **shared, inter_broker_listener_name="NEW"),
    ]
    await User(nodes[0].port("NEW")).create("t", replication_factor=2)
    await eventually(
        lambda: all(
            any(node.services.partitions.get("t", each).is_leader for each in (0, 1))
            for node in nodes
        )
    )
    for node in nodes:
        data = [{"index": each, "records": client_batch()} for each in (0, 1)]
        await User(node.port("NEW")).ask(
            ApiKey.PRODUCE, 9, acks=1, topic_data=[{"name": "t", "partition_data": data}]
        )
    await eventually(
        lambda: all(
            node.services.partitions.get("t", each).log.log_end_offset == 1
            for node in nodes
            for each in (0, 1)
        )
    )


async def test_an_invalid_or_incomplete_exchange_grants_nothing(start_broker, from_file):
    port = (await start_broker(**from_file)).port("PLAINTEXT")
    for mechanism, token, fails in (
        ("PLAIN", b"admin\0alice\0s3cret-alice", True),
        ("PLAIN", b"\xff", True),
        ("SCRAM-SHA-256", b"", True),
        ("SCRAM-SHA-256", b"n,,n=admin,r=nonce,tokenauth=true", True),
        ("SCRAM-SHA-256", b"n,,n=admin,r=nonce", False),
        ("SCRAM-SHA-256", b"n,,n=unknown,r=nonce", False),
        ("SCRAM-SHA-256", b"n,,n=" + b"=2C" * 1024 + b",r=nonce", False),
        ("SCRAM-SHA-256", b"n,,n=" + b"x" * 1025 + b",r=nonce", True),
        ("SCRAM-SHA-256", b"n,,n=" + "\ufdfa".encode() * 60 + b",r=nonce", True),
        ("SCRAM-SHA-256", b"n,,n=admin,r=" + b"x" * 4096, True),
    ):
        async with KafkaWire(port) as wire:
            await wire.ask(ApiKey.SASL_HANDSHAKE, 1, {"mechanism": mechanism})
            response = await wire.ask(ApiKey.SASL_AUTHENTICATE, 2, {"auth_bytes": token})
            assert (response.error_code is ErrorCode.sasl_authentication_failed) == fails
            with pytest.raises(CLOSED):
                await wire.ask(ApiKey.LIST_GROUPS, 0, {})
    async with KafkaWire(port) as wire:
        response = await wire.ask(ApiKey.SASL_HANDSHAKE, 1, {"mechanism": "GSSAPI"})
        assert (response.error_code, response.mechanisms) == (
            ErrorCode.unsupported_sasl_mechanism,
            MECHANISMS,
        )


async def test_handshake_v0_is_followed_by_bare_tokens(start_broker, from_file):
    async with KafkaWire((await start_broker(**from_file)).port("PLAINTEXT")) as wire:
        await wire.ask(ApiKey.SASL_HANDSHAKE, 0, {"mechanism": "PLAIN"})
        await wire.send_bytes(b"\0admin\0s3cret-admin")
        assert await wire.receive_bytes() == b""
        assert not (await wire.ask(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL)).error_code


@pytest.mark.parametrize(
    ("timeout_ms", "sent"), [("50", b""), ("600000", (16_385).to_bytes(4, "big"))]
)
async def test_a_silent_or_large_unauthenticated_connection_is_closed(
    start_broker, from_file, timeout_ms, sent
):
    node = await start_broker(**from_file, aquifer_authentication_timeout_ms=timeout_ms)
    reader, writer = await asyncio.open_connection("127.0.0.1", node.port("PLAINTEXT"))
    writer.write(sent)
    assert await asyncio.wait_for(reader.read(), 60) == b""
    writer.close()


async def test_a_session_expires_unless_the_same_user_renews_it(start_broker, from_file):
    node = await start_broker(**from_file, connections_max_reauth_ms="300")
    alice, peer = User(node.port("PLAINTEXT"), "alice"), node.services.peers.peer(1, "test")
    async with alice.connect() as expired, alice.connect() as switched:
        await asyncio.sleep(0.35)
        with pytest.raises(CLOSED):
            await expired.ask(ApiKey.LIST_GROUPS, 0, {})
        assert await log_in(switched.ask, "PLAIN", "alice", password_of("alice")) == 300
        with pytest.raises(ConnectionError):
            await log_in(switched.ask, "PLAIN", "admin", password_of("admin"))

    async def broker_outlives_its_session():
        await peer.request(ApiKey.LIST_GROUPS, 0, {})
        await asyncio.sleep(0.35)
        return await peer.request(ApiKey.LIST_GROUPS, 0, {})

    await eventually(broker_outlives_its_session)


async def test_the_users_file_is_reloaded_unless_it_is_invalid(start_broker, from_file, tmp_path):
    node = await start_broker(**from_file)
    port = node.port("PLAINTEXT")
    for text in ("admin=s3cret-admin\nbob=s3cret-bob\n", "admin"):
        (tmp_path / "users").write_text(text)
        await node.services.security.users["PLAINTEXT"].reload()
        await eventually(User(port, "bob", "SCRAM-SHA-512").metadata)
        with pytest.raises(ConnectionError):
            await User(port, "alice").metadata()
    assert await User(port).alter_users(upsertion("bob")) == {"bob": "unacceptable_credential"}


async def test_a_certificate_is_mapped_to_a_principal(start_broker, tmp_path):
    authority = Authority()
    own = TlsFolder(tmp_path / "own").write(authority, pair=authority.issue("Admin"))
    node = await start_broker(
        listeners="SSL://127.0.0.1:0",
        ssl_keystore_location=str(own.certificate_file),
        aquifer_ssl_key_location=str(own.key_file),
        ssl_truststore_location=str(own.ca_file),
        ssl_enabled_protocols="TLSv1.3",
        listener_name_ssl_ssl_client_auth="requested",
        ssl_principal_mapping_rules=r"RULE:^CN=(\w+)$/$1/L",
        authorizer_class_name=AUTHORIZER,
        super_users="User:admin",
    )

    async def attempt(pair, version=ssl.TLSVersion.TLSv1_3):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(own.ca_file)
        context.maximum_version = version
        if pair:
            files = TlsFolder(tmp_path / "client").write(pair=pair)
            context.load_cert_chain(files.certificate_file, files.key_file)
        try:
            async with KafkaWire(node.port("SSL"), tls=context) as wire:
                return denials(await wire.ask(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL))
        except CLOSED:
            return "closed"

    assert await attempt(authority.issue("ADMIN")) == set()
    assert await attempt(authority.issue("alice")) == await attempt(None) == {"cluster"}
    assert await attempt(authority.issue("no rule matches")) == "closed"
    with capture_logs() as logs:
        assert await attempt(Authority("other").issue("admin")) == "closed"
        [refused] = await eventually(lambda: [each for each in logs if each["event"] == "audit"])
    assert (refused["action"], refused["client"]) == ("Authenticate", "127.0.0.1")
    assert "CERTIFICATE_VERIFY_FAILED" in refused["reason"]
    assert await attempt(authority.issue("admin"), ssl.TLSVersion.TLSv1_2) == "closed"
    assert not (
        await node.services.peers.peer(1, "test").request(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL)
    ).error_code


async def test_decisions_are_audited_and_secrets_are_never_shown(start_broker):
    jaas = f'{PLAIN_MODULE} username="x" password="s3cret";'
    with capture_logs() as logs:
        node = await start_broker(
            **secure_properties(),
            ssl_key_password="s3cret",
            remote_log_metadata_common_client_sasl_jaas_config=jaas,
        )
        admin = User(node.port("PLAINTEXT"))
        await admin.create("t")
        await admin.alter_users(upsertion("carol"))
        await User(admin.port, "carol", "SCRAM-SHA-256").metadata("t")
        with pytest.raises(ConnectionError):
            await User(admin.port, "dave").metadata()
        broker = {"resource_type": 4, "resource_name": "1"}
        altered = await admin.ask(
            ApiKey.ALTER_CONFIGS,
            2,
            validate_only=False,
            resources=[broker | {"configs": [{"name": "sasl.jaas.config", "value": jaas}]}],
        )
        described = await admin.ask(
            ApiKey.DESCRIBE_CONFIGS, 4, resources=[broker], include_synonyms=True
        )
    assert error_codes(altered) == [ErrorCode.invalid_config]
    shown = str((logs, altered, described, node.config))
    assert "ssl.key.password" in shown
    assert "s3cret" not in shown
    assert node.view.brokers[1].incarnation not in shown
    events = [
        (each["principal"], each["action"], each["allowed"], each.get("resources"))
        for each in logs
        if each["event"] == "audit"
    ]
    assert ("User:admin", "CreateTopics", True, ["CREATE TOPIC t"]) in events
    assert ("User:carol", "Metadata", False, ["DESCRIBE TOPIC t"]) in events
    assert ("User:ANONYMOUS", "Authenticate", False, None) in events
