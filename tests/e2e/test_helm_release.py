"""Every process starts with the chart's rendered settings, passes its probes and does the main job."""

import base64

import pytest
from aquifer_standalone.supervisor import Supervisor
from fixtures.helm import DOMAIN, LocalKubelet, pods, render
from fixtures.main_job import aquifer_command, run_main_job, succeed
from fixtures.port_map import PortMap
from fixtures.tls_authority import Authority, TlsFolder

PORTS = {"storage": 7100, "metadata": 7200, "manager": 7300, "bootstrap": 9092}


def tls_secret(folder):
    """A Secret as cert-manager writes it, and the `aquifer` options that use the same files."""
    authority = Authority()
    tls = TlsFolder(folder).write(authority, pair=authority.issue(host="localhost"))
    files = {"ca.crt": tls.ca_file, "tls.crt": tls.certificate_file, "tls.key": tls.key_file}
    options = (
        f"--tls-ca={tls.ca_file}",
        f"--tls-certificate={tls.certificate_file}",
        f"--tls-key={tls.key_file}",
    )
    return {
        "data": {key: base64.b64encode(file.read_bytes()) for key, file in files.items()}
    }, options


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("brokers", "tls"), [(3, False), (1, True)], ids=["replicated", "mtls"])
async def test_main_job(tmp_path, s3_server, bucket, database_dsn, *, brokers, tls):
    manifests = render(
        database={"dsn": database_dsn},
        s3={
            "endpoint": f"{'https' if s3_server.secure else 'http'}://minio:9000",
            "bucket": bucket,
            "accessKey": s3_server.access_key,
            "secretKey": s3_server.secret_key,
        },
        tls={"existingSecret": "tls", "serverName": "localhost"} if tls else {},
        storage={"replicas": 1},
        metadata={"replicas": 1},
        manager={"replicas": min(2, brokers), "env": {"AQUIFER_MANAGER_TASK_INTERVAL_MS": 1000}},
        broker={
            "enabled": True,
            "replicas": brokers,
            "config": {"log.retention.check.interval.ms": 1000},
        },
    )
    options = ()
    if tls:
        manifests["Secret", "tls"], options = tls_secret(tmp_path)
    with PortMap() as network:
        network.addresses["minio:9000"] = s3_server.endpoint
        kubelet = LocalKubelet(manifests, network, tmp_path)
        [job] = map(kubelet.process, pods(manifests, ["Job"]))
        await succeed(("env", *(f"{key}={value}" for key, value in job.env.items()), *job.argv))

        def address(name):
            found = network.addresses[f"aquifer-{name}.{DOMAIN}:{PORTS[name]}"]
            return found.replace("127.0.0.1", "localhost") if tls else found

        async with Supervisor(map(kubelet.process, pods(manifests)), data_dir=tmp_path) as running:
            command = aquifer_command(address, *options)
            await run_main_job(
                address("bootstrap"), command, s3_server.client(), bucket, replicas=brokers
            )
            for process in running.status():
                assert not process.restarts, process.name
                assert "unknown_key" not in process.log_file.read_text()
