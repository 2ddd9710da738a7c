"""The main jobs with TLS, authentication and authorization, using the printed client configuration."""

import asyncio
import re
import shlex

import pytest
import urllib3
from aquifer_client import ClusterMetadataClient
from aquifer_rpc.auth.identities import Role
from aquifer_rpc.settings import TlsClientSettings
from aquifer_standalone.instructions import client_instructions
from aquifer_standalone.kafka.cluster import KafkaCluster
from aquifer_standalone.kafka.tools import KafkaTools
from aquifer_standalone.programs import run_program
from aquifer_standalone.stack import BUCKET
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.apache_kafka.cluster import kafka_stack_settings
from fixtures.clients.kafka_traffic import Puller, produce, records_of
from fixtures.deployment.main_job import aquifer_command, run_main_job, succeed
from fixtures.polling import eventually
from fixtures.stack.console import running_console
from fixtures.stack.read_replica import running_replica
from fixtures.stack.traces import (
    assert_routine_work_left_only_failures,
    assert_steps_find_one_another,
)
from fixtures.supervised import running

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("security"), pytest.mark.timeout(600)]

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}


def printed(stack, program):
    """The arguments of the printed commands of one program."""
    lines = client_instructions(stack.credentials, stack.bootstrap).splitlines()
    return [word for line in lines if line.startswith(program) for word in shlex.split(line)[1:]]


def command_of(stack, **addresses):
    aquifer = aquifer_command(lambda name: addresses.get(name) or stack.address(name))
    return lambda *words: ("env", *printed(stack, "export"), *aquifer(*words))


async def assert_logs_are_clean(suite):
    """No process was refused a call, and no secret is in a log or a trace."""
    stack, credentials = suite.stack, suite.stack.credentials
    logs = "".join(map(suite.log_text, suite.pids()))
    assert not re.findall(
        r".*principal (?:broker|coordinator|manager|replica|storage) has role.*", logs
    )
    settings = credentials.grpc_client("broker")
    async with ClusterMetadataClient.connect(
        stack.address("metadata"), settings=settings
    ) as client:
        secrets = [broker.incarnation for broker in (await client.snapshot()).brokers]
    secrets += [credentials.token_file(role).read_text().strip() for role in Role]
    secrets += [credentials.password("admin"), stack.s3.target.secret_key, "PRIVATE KEY"]
    spans = [span for trace in await suite.traces() for span in list(trace.spans.values())]
    assert spans
    lines = [*logs.splitlines(), *map(repr, spans)]
    assert not [line for line in lines if any(secret in line for secret in secrets)][:3]


async def test_each_kind_of_topic(secure_suite):
    stack = secure_suite.stack
    lines = stack.credentials.librdkafka_file.read_text().splitlines()
    security = dict(line.split("=", 1) for line in lines)
    bootstrap, store = security.pop("bootstrap.servers"), stack.s3.target.client(timeout_s=60)
    async with asyncio.TaskGroup() as jobs:
        for topic, config in (
            ("main-classic", {}),
            ("main-diskless", {"diskless.enable": "true", "diskless.mode": "leader"}),
            ("main-coordinated", COORDINATED),
        ):
            jobs.create_task(
                run_main_job(
                    bootstrap,
                    command_of(stack),
                    store,
                    BUCKET,
                    topic=topic,
                    replicas=2,
                    config=config,
                    security=security,
                )
            )
    for kind in ("classic", "diskless", "coordinated"):
        await assert_steps_find_one_another(secure_suite, f"main-{kind}")
    await assert_routine_work_left_only_failures(secure_suite)
    for event in ("DeleteLogSegmentData.*main-classic", "DeleteWalFiles"):
        pattern = re.compile(f'"principal": "manager".*{event}')
        await eventually(lambda p=pattern: p.search(secure_suite.log_text("storage")), 180, 0.5)
    await assert_logs_are_clean(secure_suite)


async def test_a_transaction_is_traced_through_the_coordinator(secure_suite):
    stack = secure_suite.stack
    client = {"bootstrap.servers": stack.bootstrap, **stack.credentials.librdkafka()}
    admin = AdminClient(client)
    await asyncio.wrap_future(admin.create_topics([NewTopic("txn", 1, config=COORDINATED)])["txn"])

    def transact():
        producer = Producer(client | {"transactional.id": "coordinated"})
        producer.init_transactions(120)
        producer.begin_transaction()
        producer.produce("txn", b"committed")
        producer.commit_transaction(120)
        with Puller(stack.bootstrap, "txn", **stack.credentials.librdkafka()) as puller:
            return [each.value for each in puller.pull(1)]

    assert await asyncio.to_thread(transact) == [b"committed"]
    for caller, called in (
        ("aquifer-broker", "aquifer-coordinator"),
        ("aquifer-coordinator", "aquifer-metadata"),
        ("aquifer-coordinator", "aquifer-storage"),
    ):
        await secure_suite.wait_for_trace(lambda trace, e=(caller, called): e in trace.edges())

    def reaches_postgresql(trace):
        """Whether a produce continues through a round of the coordinator into a statement."""
        spans = list(trace.spans.values())
        has_sql = any("db.system.name" in span.attributes for span in spans)
        return has_sql and {"produce", "coordinator/round"} <= {span.name for span in spans}

    await secure_suite.wait_for_trace(reaches_postgresql)
    await asyncio.wrap_future(admin.delete_topics(["txn"])["txn"])
    await assert_logs_are_clean(secure_suite)


async def test_a_console_without_a_kafka_login_shows_what_a_viewer_may_read(secure_suite):
    stack, credentials = secure_suite.stack, secure_suite.stack.credentials
    command = command_of(stack)
    await succeed(command("topics", "create", "viewed", "--config=retention.ms=60000000"))
    security = credentials.librdkafka()
    await asyncio.to_thread(produce, stack.bootstrap, "viewed", records_of(5), **security)
    create = ("--create=consumer", "--topic=viewed", "--apply")
    await succeed(command("groups", "reset", "watched", "--to-offset=1", *create))
    endpoints = {role: stack.address(role) for role in ("metadata", "manager", "storage")}
    pem, token_file = credentials.pem_file("client"), credentials.token_file("viewer")
    tls = TlsClientSettings(ca_file=credentials.ca_file, certificate_file=pem, key_file=pem)
    async with running_console(endpoints, tls=tls, token_file=token_file) as visitor:
        await visitor.open("/sign-in", "POST", data={"token": token_file.read_text()})
        await visitor.until("/groups/watched", "Members and states are unknown", "Lag 4")
        await visitor.until("/topics/viewed", "retention.ms 60000000 16h40m set on the topic")
    await succeed(command("topics", "delete", "viewed", "--yes"))
    await assert_logs_are_clean(secure_suite)


async def test_a_read_replica_with_its_own_role_and_groups(secure_suite):
    stack, security = secure_suite.stack, secure_suite.stack.credentials.librdkafka()
    admin = AdminClient({"bootstrap.servers": stack.bootstrap, **security})
    new = NewTopic("replayed", 1, config=COORDINATED | {"segment.ms": "1000"})
    await asyncio.wrap_future(admin.create_topics([new])["replayed"])
    written = await asyncio.to_thread(
        produce, stack.bootstrap, "replayed", records_of(20), **security
    )
    async with running_replica(secure_suite, topics="replayed") as replica:
        client = AdminClient({"bootstrap.servers": replica.bootstrap, **security})
        await eventually(lambda: "replayed" in client.list_topics(timeout=60).topics)
        with Puller(replica.bootstrap, "replayed", **security) as puller:
            assert await asyncio.to_thread(puller.pull, 20) == written
        await secure_suite.wait_for_trace(lambda trace: "aquifer-read-replica" in trace.services())
        await succeed(command_of(stack, metadata=replica.metadata)("status"))
        for name in ("replica-1", "replica-metadata"):
            assert "PERMISSION_DENIED" not in secure_suite.log_text(name)
    await asyncio.wrap_future(admin.delete_topics(["replayed"])["replayed"])
    await assert_logs_are_clean(secure_suite)


def test_apache_kafka(secure_suite, kafka_installation, kafka_plugin, tmp_path):
    stack = secure_suite.stack
    settings = kafka_stack_settings(tmp_path, kafka_installation, kafka_plugin, brokers=1).kafka
    cluster = KafkaCluster(stack.on_these_services(settings), tmp_path)
    [spec] = cluster.specs()

    async def job():
        await succeed(("java", "-jar", str(kafka_plugin), "check", spec.argv[-1]))
        store = stack.s3.target.client(timeout_s=60)
        await run_main_job(cluster.bootstrap, command_of(stack), store, BUCKET, topic="main-kafka")

    with running(spec, tmp_path):
        asyncio.run(job())
    # Later tests would find a broker down.
    cluster_id = (tmp_path / "kafka-cluster.id").read_text().strip()
    asyncio.run(succeed(command_of(stack)("kafka", "forget", cluster_id)))
    log = (tmp_path / "logs/kafka-1.log").read_text()
    token = stack.credentials.token_file("broker").read_text().strip()
    assert not re.findall(f"PERMISSION_DENIED|UNAUTHENTICATED|{token}", log)


async def test_the_printed_java_command(secure_stack, kafka_installation):
    _, bootstrap, *options = printed(secure_stack, "kafka-topics.sh")
    await succeed(command_of(secure_stack)("topics", "create", "listed"))
    tools = KafkaTools(kafka_installation, bootstrap)
    assert b"listed" in await tools.run("org.apache.kafka.tools.TopicCommand", *options)


async def test_a_viewer_inspects_but_cannot_administer(secure_stack):
    command, viewer = (
        command_of(secure_stack),
        f"--token-file={secure_stack.credentials.token_file('viewer')}",
    )
    await succeed(command("topics", "list", viewer))
    ended = await run_program(command("topics", "create", "refused", viewer), timeout_s=120)
    assert ended.exit_code != 0
    assert "principal viewer-token has role viewer" in " ".join(ended.tail.split())


def test_the_embedded_store_serves_no_object_without_credentials(secure_stack):
    [filer] = re.findall(r"-filer\.port=(\d+)", " ".join(secure_stack.s3.spec().argv))
    with urllib3.PoolManager(timeout=60) as http:
        for base in (secure_stack.address("s3"), f"127.0.0.1:{filer}/buckets"):
            assert http.request("GET", f"http://{base}/{BUCKET}/_aquifer/").status in (401, 403)
