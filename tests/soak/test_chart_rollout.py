"""The chart's processes, with security and zones, through a rollout that begins while a broker is down."""

import asyncio
from dataclasses import replace

from aquifer_standalone.supervisor import Supervisor
from confluent_kafka.admin import AdminClient, NewTopic
from fixtures.clients.kafka_traffic import Puller, assert_same, produce, records_of
from fixtures.deployment.helm import DOMAIN, LocalKubelet, pods, render, secret_data
from fixtures.deployment.main_job import succeed
from fixtures.deployment.port_map import PortMap
from fixtures.polling import eventually

ZONES = ["a", "b"]
TOPICS = {"classic": {}, "diskless": {"diskless.enable": "true", "diskless.mode": "leader"}}


def client_security(manifests, folder):
    ca = folder / "ca.crt"
    ca.write_text(secret_data(manifests, "aquifer-tls")[ca.name])
    return {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": secret_data(manifests, "aquifer-credentials")["admin.password"],
        "ssl.ca.location": str(ca),
    }


def process_of(kubelet, pod):
    """It has its grace period, and a broker ends before the services, which linger."""
    pod.zone = ZONES[pod.index % len(ZONES)]
    is_broker = pod.container["name"] == "broker"
    return replace(
        kubelet.process(pod),
        stop_grace_s=pod.spec["terminationGracePeriodSeconds"],
        depends_on=("aquifer-metadata-0", "aquifer-storage-0") if is_broker else (),
    )


async def test_no_partition_falls_below_its_minimum(tmp_path, s3_server, bucket, database_dsn):
    manifests = render(
        database={"dsn": database_dsn},
        s3={
            "endpoint": f"{'https' if s3_server.secure else 'http'}://minio:9000",
            "bucket": bucket,
            "accessKey": s3_server.access_key,
            "secretKey": s3_server.secret_key,
        },
        storage={"replicas": 1},
        metadata={"replicas": 1},
        manager={"replicas": 1},
        coordinator={"enabled": False},
        console={"enabled": False},
        broker={"enabled": True},
        zones={"names": ZONES},
    )
    security, written = client_security(manifests, tmp_path), {topic: [] for topic in TOPICS}
    with PortMap() as network:
        network.addresses["minio:9000"] = s3_server.endpoint
        kubelet = LocalKubelet(manifests, network, tmp_path)
        [job] = map(kubelet.process, pods(manifests, ["Job"]))
        await succeed(("env", *(f"{key}={value}" for key, value in job.env.items()), *job.argv))
        bootstrap = ",".join(
            network.addresses[f"aquifer-broker-{index}.aquifer-broker.{DOMAIN}:9092"]
            for index in range(3)
        )
        admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0, **security})

        async def smallest_isr():
            topics = (await asyncio.to_thread(admin.list_topics, timeout=30)).topics
            return min(
                len(each.isrs) for name in TOPICS for each in topics[name].partitions.values()
            )

        async def write():
            assert await smallest_isr() >= 2
            for topic in TOPICS:
                records = records_of(50, seed=len(written[topic]))
                written[topic] += await asyncio.to_thread(
                    produce, bootstrap, topic, records, enable_idempotence=True, **security
                )

        processes = [process_of(kubelet, pod) for pod in pods(manifests)]
        async with Supervisor(processes, data_dir=tmp_path) as running:
            brokers = [running.child(f"aquifer-broker-{index}") for index in range(3)]
            logs = {each.name: each.log_file for each in running.status()}
            topics = [NewTopic(name, 3, config=config) for name, config in TOPICS.items()]
            for created in admin.create_topics(topics).values():
                await asyncio.wrap_future(created)
            await eventually(smallest_isr)
            await write()
            await brokers[0].stop()
            await write()

            terminating = asyncio.create_task(brokers[2].stop())
            await eventually(
                lambda: "shutdown_waits_for_replicas" in logs["aquifer-broker-2"].read_text()
            )
            await write()
            assert not terminating.done()
            await brokers[0].start()
            await terminating
            await write()
            await brokers[2].start()
            for broker in (brokers[1], brokers[0]):
                await broker.stop()
                await write()
                await broker.start()
            for topic, expected in written.items():
                with Puller(bootstrap, topic, **security) as puller:
                    assert_same(await asyncio.to_thread(puller.pull, len(expected)), expected)

    for index, starts in enumerate((3, 2, 2)):
        log = logs[f"aquifer-broker-{index}"].read_text()
        assert log.count("broker_stopped") == starts
        assert "stopping_below_min_isr" not in log
