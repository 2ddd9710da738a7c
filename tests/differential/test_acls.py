"""Authorization of the broker node against Apache Kafka's StandardAuthorizer."""

import itertools
import random
import ssl

import pytest
from aquifer_broker.config.principals import subject_of
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.supervisor import Supervisor
from cryptography import x509
from fixtures.apache_kafka.differential import SEED, Probe, new_topic
from fixtures.apache_kafka.secured import SecuredKafka
from fixtures.api_requests import ANY_ACL, SECOND
from fixtures.clients.kafka_security import (
    User,
    acl,
    denials,
    secure_properties,
    upsertion,
    wrong_decisions,
)
from fixtures.clients.random_acls import NAMES, random_acl
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.tls_authority import Authority

pytestmark = pytest.mark.wide

SUBJECT = r"1.2.840.113549.1.9.1=a@example.org,CN=Zoë \+ x=\#1\, Jr.,OU=a+UID=b,O=\ c\ ,DC=org,C=DE"


async def decisions(user):
    """What a user may do, as reported and as enforced."""
    metadata = await user.metadata(*NAMES)
    yield "cluster", metadata.cluster_authorized_operations
    yield (
        "topics",
        {each.name: (denials(each), each.topic_authorized_operations) for each in metadata.topics},
    )
    yield "listed", await user.visible() & set(NAMES)
    groups = await user.ask(
        ApiKey.DESCRIBE_GROUPS, 5, groups=NAMES, include_authorized_operations=True
    )
    yield (
        "groups",
        {each.group_id: (denials(each), each.authorized_operations) for each in groups.groups},
    )
    found = await user.ask(ApiKey.DESCRIBE_TRANSACTIONS, 0, transactional_ids=NAMES)
    yield (
        "transactions",
        {each.transactional_id: denials(each) for each in found.transaction_states},
    )
    yield (
        "idempotence",
        denials(
            await user.ask(
                ApiKey.INIT_PRODUCER_ID, 4, transactional_id=None, transaction_timeout=SECOND
            )
        ),
    )
    missing = ["abx", "ax", "x"]
    created = await user.ask(
        ApiKey.CREATE_TOPICS, 7, topics=list(map(new_topic, missing)), validate_only=True
    )
    yield (
        "create",
        {
            each.name: (each.error_code, int(each.topic_config_error_code), each.num_partitions)
            for each in created.topics
        },
    )
    deleted = await user.ask(ApiKey.DELETE_TOPICS, 5, topic_names=missing)
    yield "delete", {each.name: each.error_code for each in deleted.responses}


async def transcript(port):
    admin, rng, seen = User(port), random.Random(SEED), {}
    for name in NAMES[:3]:
        await admin.create(name)
    for number in range(12):
        await admin.set_acls(*(random_acl(rng) for _ in range(4 + 3 * number)))
        for name in ("alice", "bob"):
            seen |= {
                (number, name, label): value async for label, value in decisions(User(port, name))
            }
    for case in itertools.product((1, 2, 3, 4), (None, "ab", "*"), (None, "User:alice"), (1, 2)):
        fields = (
            "pattern_type_filter",
            "resource_name_filter",
            "principal_filter",
            "resource_type_filter",
        )
        seen["filter", case] = await admin.acls(**dict(zip(fields, case, strict=True)))
    await admin.set_acls()
    blocks = [
        acl("alice", "read topic a", host="127.0.0.0/8"),
        acl("alice", "read topic ab", host="10.0.0.0/8"),
    ]
    seen["blocks added"] = await admin.add_acls(*blocks, acl("alice", "read topic abc"))
    await eventually(User(port, "alice").visible)
    seen["blocks"] = await User(port, "alice").visible()
    valid = acl("alice", "read topic t")
    for change in (
        {"resource_name": ""},
        {"principal": "alice"},
        {"resource_type": 4},
        {"host": "127.0.0.0/99"},
        {"host": "name"},
    ):
        seen["invalid", str(change)] = await admin.add_acls(valid._replace(**change), valid)
    seen["users"] = await admin.alter_users(
        upsertion("carol"),
        upsertion("few", 1),
        upsertion("many", 16_385),
        upsertion(""),
        upsertion("twice"),
        upsertion("twice"),
        upsertion("odd", mechanism=0),
        delete=["unknown"],
    )
    await eventually(User(port, "carol", "SCRAM-SHA-256").metadata)
    wanted = [{"name": name} for name in ("carol", "unknown", "twice", "twice")]
    described = await admin.ask(ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS, 0, users=wanted)
    seen["described"] = {
        each.user: (each.error_code, each.credential_infos) for each in described.results
    }
    return seen


@pytest.mark.timeout(600)
async def test_decisions_match_apache_kafka(kafka_installation, start_broker, tmp_path):
    authority, pem, ca = Authority(), tmp_path / "own.pem", tmp_path / "ca.pem"
    pair = authority.issue(x509.Name.from_rfc4514_string(SUBJECT))
    pem.write_bytes(pair.key + pair.certificate)
    ca.write_bytes(authority.certificate)
    shared = secure_properties("sasl") | {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT,SSL:SSL",
        "super.users": "User:admin;User:ANONYMOUS",
        "auto.create.topics.enable": "false",
        "ssl.client.auth": "required",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(pem),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(ca),
    }
    small = {
        f"share.coordinator.state.topic.{each}": "1"
        for each in ("num.partitions", "replication.factor", "min.isr")
    }
    jvm = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    kafka = SecuredKafka(
        KafkaSettings(installation=kafka_installation, properties=shared | small, jvm=jvm), tmp_path
    )
    node = await start_broker(**shared, listeners="SASL://127.0.0.1:0,SSL://127.0.0.1:0")
    ours = await transcript(node.port("SASL"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    context.load_cert_chain(pem)
    subject = subject_of(ssl.PEM_cert_to_DER_cert(pair.certificate.decode()))

    async with Supervisor(kafka.specs(), data_dir=tmp_path):
        await Probe(int(kafka.bootstrap.rpartition(":")[2]), "g").group()
        theirs = await transcript(kafka.sasl.number)
        found = [
            f"{key}: Kafka {value}, broker node {ours[key]}"
            for key, value in theirs.items()
            if value != ours[key]
        ]
        for sasl, tls in (
            (kafka.sasl.number, kafka.ssl.number),
            (node.port("SASL"), node.port("SSL")),
        ):
            await User(sasl).set_acls(acl(subject, "describe cluster"))
            async with KafkaWire(tls, tls=context) as wire:
                if denials(await wire.ask(ApiKey.DESCRIBE_ACLS, 3, ANY_ACL)):
                    found.append(f"the certificate's principal is not {subject}")
        # tests/e2e/security holds the broker node to the same expectations.
        versions = {
            api: sorted(set(each)) for api, each in SUPPORTED.items() if "SASL" not in api.name
        }
        del versions[ApiKey.CREATE_DELEGATION_TOKEN]  # kio cannot read Kafka's refusal
        found += await wrong_decisions(kafka.sasl.number, versions)
    assert not found, "\n".join([f"seed {SEED}", *found])
