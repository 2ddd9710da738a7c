"""A link as its operator sees it: missing rights, differences, secrets and the console."""

import gzip
from unittest.mock import Mock

import pytest
from aquifer_core.errors import AquiferError
from aquifer_core.remote_log.replacement import FAN_IN
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.rewrite import task as rewrite_task
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from fixtures.apache_kafka.differential import Probe
from fixtures.apache_kafka.secured import SecuredKafka
from fixtures.clients.kafka_security import (
    SCRAM_MODULE,
    User,
    acl,
    client_properties,
    password_of,
    secure_properties,
    upsertion,
)
from fixtures.clients.key_stores import PASSWORD, key_store, trust_store
from fixtures.clients.wire_transactions import WireProducer
from fixtures.polling import eventually
from fixtures.stack.browser import browser_page, check_forms
from fixtures.stack.console import MARKUP, running_console
from fixtures.tls_authority import Authority
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

ON_TOPIC = ("read topic t", "describe_configs topic t")
ON_CLUSTER = ("describe cluster", "describe_configs cluster")


async def fill(pair):
    """The source gets the topics t and u, and two groups with an offset in t."""
    await pair.create(
        min_insync_replicas="1",
        segment_bytes="10485760",
        retention_ms="-1",
        min_cleanable_dirty_ratio="0.0001",
    )
    await pair.create("u")
    await pair.write(b"0", b"1")
    for group in ("billing", MARKUP):
        await pair.theirs().commit(group, 1)


async def until_causes(pair, *texts):
    """Waits until the link has one finding with each text, and no other."""

    def has_them(link):
        causes = [finding["cause"] for finding in link["findings"]]
        return len(causes) == len(texts) and all(text in " ".join(causes) for text in texts)

    return await pair.until_status(has_them, exit_code=int(bool(texts)))


async def grant_right_after_right(pair, admin, create):
    """Kafka omits from its listings what a user may not describe. The link must name it instead."""

    async def grant(*rights):
        await admin.set_acls(*(acl("alice", right) for right in rights))

    await grant("describe topic t", "describe group billing")
    await pair.target.run(f"{create} --delay 0s --topics t|u")
    await until_causes(pair, "DescribeConfigs on the topic", "u: the link's user may not describe")

    await grant(*ON_TOPIC, "describe group billing")
    await pair.target.json("aquifer link alter old --topics .*")
    link = await until_causes(pair, "source may hide", "--skip acls", "--skip quotas")
    assert any("may not describe" in note for note in link["not_copied"])
    await pair.target.json("aquifer link alter old --skip acls,quotas")
    found = await pair.target.json(
        f"aquifer link verify old {create[create.index('--command-config') :]}", 1
    )
    assert any("may hide groups" in row["difference"] for row in found["groups"]), found
    await pair.target.json("aquifer link alter old --skip ''")

    await grant(*ON_TOPIC, *ON_CLUSTER, "describe group billing")
    await until_causes(pair, "onerror=alert")
    await pair.until_blocked("", "grant the link's user Describe on them")
    await pair.target.until_errors("link_blocked")


async def promote_after_first_offset(pair):
    """Kafka lists no first offset of a group while its transaction is open."""
    producer = WireProducer(pair.theirs().port, "writer")
    assert await producer.init() is ErrorCode.none
    await producer.send_offset("new", "t", 1)
    await pair.until_blocked("--accept groups", "UNSTABLE_OFFSET_COMMIT")
    await producer.end(commit=True)
    await pair.target.json("aquifer link promote old --accept groups --clients-stopped")
    assert await WireProducer(pair.ours().port, "").offset("new", "t") == 1


async def test_every_missing_right_is_named_and_holds_up_the_promotion(linked_pair, tmp_path):
    pair, file = linked_pair, tmp_path / "kafka.properties"
    await fill(pair)
    await pair.source.stop(1)
    await pair.source.start(1, **secure_properties())
    file.write_text("".join(f"{key}={text}\n" for key, text in client_properties("alice").items()))
    create = f"aquifer link create old --source {pair.source.bootstrap} --command-config {file}"

    await grant_right_after_right(pair, User(pair.theirs().port), create)
    await pair.target.json("aquifer link alter old --groups billing")
    await until_causes(pair)

    assert [row["link"] for row in (await pair.target.json("aquifer topics list"))["topics"]] == [
        "old"
    ]
    with pytest.raises(AquiferError, match=r"may not create ACLs.*nothing was promoted$"):
        await pair.target.json(f"aquifer link promote old --fence --command-config {file}")
    await until_causes(pair)
    await pair.target.json("aquifer link promote old --clients-stopped")
    [topic] = (await pair.target.json("aquifer topics list"))["topics"]
    assert "link" not in topic

    await User(pair.theirs().port).set_acls(*(acl("alice", right) for right in ON_CLUSTER))
    await pair.until_status(lambda link: link["findings"] and link["topics"][0]["lag"] is None)
    with pytest.raises(AquiferError, match="cannot be read"):
        await pair.target.json("aquifer link delete old")


@pytest.mark.timeout(600)
async def test_with_a_secured_apache_kafka(linked_pair, kafka_installation, tmp_path, capfd):
    """SCRAM over mutual TLS, from stores that are gone when a manager needs them."""
    pair, target, authority = linked_pair, linked_pair.target, Authority()
    own = authority.issue()
    files = {
        "own.pem": own.key + own.certificate,
        "ca.pem": authority.certificate,
        "trust.p12": trust_store(authority),
        "keys.p12": key_store(authority.issue("link"), authority),
    }
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    properties = secure_properties("sasl") | {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT,SSL:SASL_SSL",
        "listener.name.ssl.sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "listener.name.ssl.scram-sha-256.sasl.jaas.config": f"{SCRAM_MODULE};",
        "listener.name.ssl.ssl.client.auth": "required",
        "super.users": "User:admin;User:ANONYMOUS",
        "auto.create.topics.enable": "false",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(tmp_path / "own.pem"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(tmp_path / "ca.pem"),
    }
    jvm = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    settings = KafkaSettings(installation=kafka_installation, properties=properties, jvm=jvm)
    (tmp_path / "kafka").mkdir()
    kafka, file = SecuredKafka(settings, tmp_path / "kafka"), tmp_path / "kafka.properties"
    file.write_text(f"""
        security.protocol=SASL_SSL
        sasl.mechanism=SCRAM-SHA-256
        sasl.jaas.config={SCRAM_MODULE} username="alice" password="{password_of("alice")}";
        ssl.truststore.location={tmp_path}/trust.p12
        ssl.truststore.password={PASSWORD}
        ssl.keystore.location={tmp_path}/keys.p12
        ssl.keystore.password={PASSWORD}
    """)
    login = f"--command-config {file}"
    await pair.source.stop(1)
    async with Supervisor(kafka.specs(), data_dir=tmp_path / "kafka"):
        pair.source, admin = kafka, User(kafka.sasl.number)
        await Probe(pair.theirs().port, "billing").group()
        await admin.alter_users(upsertion("alice"))
        await fill(pair)
        create = f"aquifer link create old --source 127.0.0.1:{kafka.ssl.number} {login}"
        await grant_right_after_right(pair, admin, create)
        shown = await look_at_the_console(target)

        pair.key_ring.put("b")
        pair.key_ring.activate("b")

        async def has_rotated():
            return (await target.json("aquifer keys usage"))["active"] == ["b"]

        await eventually(has_rotated)
        [notice] = (await target.json("aquifer keys rewrap a"))["notices"]
        assert "aquifer link alter old --command-config" in notice
        altered = await target.run(f"aquifer link alter old --groups billing {login}")
        await target.json("aquifer keys usage a")
        await until_causes(pair)
        verified = await target.run(f"aquifer link verify old {login}")
        assert (verified.code, "2 offsets and 1 group" in verified.out) == (0, True), verified

        for name in ("trust.p12", "keys.p12"):
            (tmp_path / name).unlink()
        await target.stop("manager")
        await pair.theirs().commit("billing", 2)
        entry = ConfigEntry("retention.ms", "77777777", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "t", incremental_configs=[entry])
        await pair.at_source(lambda client: client.incremental_alter_configs([resource]))
        verify = f"aquifer link verify old --source {kafka.bootstrap} --command-config /dev/null"
        found = (await target.run(f"{verify} --timeout 3s --json")).document
        assert [row["difference"] for row in (*found["configs"], *found["groups"])] == [
            "retention.ms is -1 here, and 77777777 at the source",
            "it has offsets at the source, and --groups leaves it out",
            "t-0 has offset 1 here, and 2 at the source",
        ]
        await target.start()
        await target.json("aquifer link alter old --groups billing|new")
        await admin.set_acls(
            *(acl("alice", right) for right in (*ON_TOPIC, *ON_CLUSTER, "describe group *"))
        )
        await promote_after_first_offset(pair)

    stored = [
        *(await target.back_up()).values(),
        *(gzip.decompress(path.read_bytes()) for path in target.manifests()),
        *(text.encode() for text in (shown, altered.out, altered.err, *capfd.readouterr())),
    ]
    for secret in (password_of("alice"), PASSWORD, "PRIVATE KEY"):
        assert not [data for data in stored if secret.encode() in data]


async def look_at_the_console(target):
    """Leaves screenshots in build/screenshots, and returns the page of the links."""
    endpoints = {name: target.address(name) for name in ("metadata", "manager", "storage")}
    async with running_console(endpoints) as visitor, browser_page() as page:
        await visitor.until("/links", "copying", "100 %", "link_blocked")
        await visitor.until("/topics/t", "read-only copy")
        await page.goto(f"{visitor.url}/links")
        await check_forms(page, "links")
        assert await page.locator("main img").count() == 0
        return await page.content()


async def test_mistakes_get_one_error_and_a_pattern_without_topics_a_warning(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    source = f"--source {pair.source.bootstrap}"
    for arguments, text in {
        "old": "with --source",
        "old --source kafka": "--source and bootstrap.servers take",
        f"'a b' {source}": "link name 'a b'",
        f"old {source} --topics '*'": "not a regular expression",
        f"old {source} --topics ''": "must not be empty",
        f"old {source} --skip users": "--skip takes",
        f"old {source} --delay 2d": "at most a day",
    }.items():
        with pytest.raises(AquiferError, match=text):
            await target.json(f"aquifer link create {arguments}")

    [link] = (await pair.link("--topics missing|t --exclude t"))["links"]
    assert [finding["code"] for finding in link["findings"]] == ["link_empty"]
    assert "topics that the source lacks: missing" in link["not_copied"]
    await target.json("aquifer link alter old --exclude ''")
    await pair.until_copied(0)


async def test_the_small_segments_of_a_slow_topic_are_merged(linked_pair, monkeypatch):
    """The manager has looked at the first segments, and then notices all the others at once."""
    pair, waits = linked_pair, Mock(wraps=rewrite_task.RewriteWait)
    monkeypatch.setattr(rewrite_task, "RewriteWait", waits)

    async def copy_until(count):
        await pair.write(b"record")
        await pair.until_copied(count)

    async def notice_nothing(_self, _assignment, log, _max_segments):
        return log

    await pair.create()
    await pair.link()
    await copy_until(1)
    await copy_until(2)
    await eventually(lambda: waits.called)
    with monkeypatch.context() as busy:
        busy.setattr(LeaderLogs, "_catch_up", notice_nothing)
        for count in range(3, FAN_IN + 1):
            await copy_until(count)
    await copy_until(FAN_IN + 1)

    async def is_merged():
        described = await pair.target.json("aquifer topics describe t")
        assert "read-only copy" in described["notices"][-1]
        return described["topic"]["remote_segments"] <= 2

    await eventually(is_merged, interval_s=0.3)
    await pair.target.json("aquifer link verify old")
