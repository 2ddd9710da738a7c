"""Every process starts with the chart's rendered settings, passes its probes and does the main job."""

import asyncio
import base64
import re
from dataclasses import replace

import aiohttp
import pytest
from aquifer_standalone.stack import STATELESS
from aquifer_standalone.supervisor import Supervisor
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.kafka_traffic import Puller, produce, records_of
from fixtures.deployment.helm import (
    DOMAIN,
    HOST_ANNOTATION,
    LocalKubelet,
    pods,
    pods_of,
    render,
    secret_data,
)
from fixtures.deployment.main_job import aquifer_command, run_coordinated_job, run_main_job, succeed
from fixtures.deployment.port_map import PortMap
from fixtures.polling import eventually
from fixtures.stack.suite import quick_settings, running_suite

PORTS = {"storage": 7100, "metadata": 7200, "manager": 7300, "bootstrap": 9092, "console": 7900}
EXTERNAL = {"domain": "kafka.test", "annotations": {HOST_ANNOTATION: "$(HOST)"}}
EXTERNAL_BOOTSTRAP = "aquifer-bootstrap.kafka.test:9094"


def client_security(manifests, folder):
    """The options of `aquifer` and the properties of a Kafka client, from the generated Secrets."""
    credentials = secret_data(manifests, "aquifer-credentials")
    ca, token = folder / "ca.crt", folder / "operator.token"
    ca.write_text(secret_data(manifests, "aquifer-tls")[ca.name])
    token.write_text(credentials[token.name])
    return (f"--tls-ca={ca}", f"--token-file={token}"), {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": credentials["admin.password"],
        "ssl.ca.location": str(ca),
    }


async def check_console(address, token):
    async def is_healthy():
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        async with aiohttp.request("GET", f"http://{address}/", headers=headers) as response:
            page = await response.text()
        assert "Everything is up" in page, re.sub(r"(<.*?>|\s)+", " ", page)
        return True

    await eventually(is_healthy, 60, 0.5)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("brokers", "secure"),
    [(2, True), pytest.param(1, False, marks=pytest.mark.wide)],
    ids=["default", "insecure"],
)
async def test_main_job(tmp_path, s3_server, bucket, database_dsn, *, brokers, secure):
    manifests = render(
        database={"dsn": database_dsn},
        s3={
            "endpoint": f"{'https' if s3_server.secure else 'http'}://minio:9000",
            "bucket": bucket,
            "accessKey": s3_server.access_key,
            "secretKey": s3_server.secret_key,
        },
        security={} if secure else {"enabled": False},
        privateNetwork=not secure,
        storage={"replicas": 1},
        metadata={"replicas": 1},
        manager={"replicas": min(2, brokers), "env": {"AQUIFER_MANAGER_TASK_INTERVAL_MS": 1000}},
        coordinator={"replicas": 1 if secure else 2},
        statelessBroker={
            "enabled": True,
            "replicas": int(not secure),
            "namedReplicas": int(secure),
            "workers": 2 if secure else 1,
        },
        externalClients=EXTERNAL if secure else {},
        broker={
            "enabled": True,
            "replicas": brokers,
            "config": {"log.retention.check.interval.ms": 1000},
        },
    )
    options, security = client_security(manifests, tmp_path) if secure else ((), None)
    with PortMap() as network:
        network.addresses["minio:9000"] = s3_server.endpoint
        kubelet = LocalKubelet(manifests, network, tmp_path)
        [job] = map(kubelet.process, pods(manifests, ["Job"]))
        await succeed(("env", *(f"{key}={value}" for key, value in job.env.items()), *job.argv))

        def address(name):
            if name == "manager":  # each knows only the partitions of its own brokers
                managers = pods_of(manifests, name)
                return ",".join(network.addresses[f"{e.name}:{PORTS[name]}"] for e in managers)
            return network.addresses[f"aquifer-{name}.{DOMAIN}:{PORTS[name]}"]

        async with Supervisor(map(kubelet.process, pods(manifests)), data_dir=tmp_path) as running:
            command = aquifer_command(address, *options)
            await run_main_job(
                address("bootstrap"),
                command,
                s3_server.client(),
                bucket,
                replicas=brokers,
                security=security,
            )
            await run_coordinated_job(
                network.addresses[EXTERNAL_BOOTSTRAP] if secure else address("bootstrap"),
                s3_server.client(),
                bucket,
                brokers=sum(
                    port.startswith("kafka") for pod in pods(manifests) for port in pod.ports
                ),
                security=security,
            )
            token = secret_data(manifests, "aquifer-credentials")["viewer.token"] if secure else ""
            await check_console(address("console"), token)
            for process in running.status():
                assert not process.restarts, process.name
                assert not re.findall(
                    '.*(?:unknown_key|"enforced": true).*', process.log_file.read_text()
                )


@pytest.mark.wide
@pytest.mark.timeout(600)
async def test_a_read_replica_with_credentials_of_its_own(tmp_path, database_dsn):
    settings = quick_settings(
        tmp_path / "source",
        coordinators=1,
        broker=dict(STATELESS),
        metadata={"AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS": "2000"},
    )
    services = {name: f"source:{PORTS[name]}" for name in ("metadata", "storage", "manager")}
    manifests = render(
        database={"dsn": database_dsn},
        s3={},
        metadata={"replicas": 1},
        broker={"enabled": True, "stateless": True, "replicas": 1},
        statelessBroker={"namedReplicas": 0},
        # In a pod, nothing listens at their defaults.
        console={"env": {f"AQUIFER_ADMIN_{e}": "127.0.0.1:1" for e in ("STORAGE", "MANAGER")}},
        readReplica={
            "of": "auto",
            "existingSecret": "access",
            "serverName": "localhost",
            "clientAuth": True,
            **services,
        },
    )
    options, security = client_security(manifests, tmp_path)
    with running_suite(replace(settings, secure=True)) as suite, PortMap() as network:
        stack, theirs = suite.stack, suite.stack.credentials
        pem = theirs.pem_file("client")
        files = {"ca.crt": theirs.ca_file, "token": theirs.token_file("replica")}
        files |= {"tls.crt": pem, "tls.key": pem}
        data = {name: base64.b64encode(file.read_bytes()) for name, file in files.items()}
        manifests["Secret", "access"] = {"data": data}
        network.addresses |= {at: stack.address(name) for name, at in services.items()}
        admin = AdminClient({"bootstrap.servers": stack.bootstrap, **theirs.librdkafka()})
        new = NewTopic("old", 1, config={"segment.ms": "1000"})
        await asyncio.wrap_future(admin.create_topics([new])["old"])
        written = produce(stack.bootstrap, "old", records_of(20), **theirs.librdkafka())
        kubelet = LocalKubelet(manifests, network, tmp_path)
        [job] = map(kubelet.process, pods(manifests, ["Job"]))
        await succeed(("env", *(f"{key}={value}" for key, value in job.env.items()), *job.argv))
        async with Supervisor(map(kubelet.process, pods(manifests)), data_dir=tmp_path):
            bootstrap, metadata, console = (
                network.addresses[f"aquifer-{name}.{DOMAIN}:{PORTS[name]}"]
                for name in ("bootstrap", "metadata", "console")
            )
            with Puller(bootstrap, "old", **security) as puller:
                assert await asyncio.to_thread(puller.pull, 20) == written
            await succeed(aquifer_command(lambda _: metadata, *options)("status"))
            token = secret_data(manifests, "aquifer-credentials")["viewer.token"]
            await check_console(console, token)
