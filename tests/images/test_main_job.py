"""The main job through the six Python images, with the settings of docker-compose.yml.

Addresses are mapped to loopback and two intervals are shortened. PostgreSQL, MinIO and the trace receiver run on the host.
"""

from contextlib import AsyncExitStack
from functools import partial

from aquifer_standalone.minio_server import MinioServer
from aquifer_standalone.postgres import EmbeddedPostgres
from aquifer_standalone.readiness import grpc_serving
from aquifer_standalone.spec import ProcessSpec
from aquifer_standalone.supervisor import Supervisor
from aquifer_standalone.trace_collector import TraceCollector
from fixtures.deployment.compose import SERVICES, resolved
from fixtures.deployment.container_engines import container_engine
from fixtures.deployment.main_job import run_coordinated_job, run_main_job, succeed
from fixtures.deployment.members import ROOT
from fixtures.deployment.port_map import PortMap
from fixtures.programs import require_program

BROKERS = ("broker-1", "broker-2", "broker-3")
SERVERS = ("storage", "metadata", "manager", "coordinator", *BROKERS)


def compose_services():
    services = resolved(SERVICES)
    services["manager"]["environment"]["AQUIFER_MANAGER_TASK_INTERVAL_MS"] = "1000"
    for name in BROKERS:
        services[name]["command"].append("--override=log.retention.check.interval.ms=1000")
    return services


def declare_listeners(network, services):
    for name in SERVERS:
        [published] = services[name]["ports"]
        _, outside, inside = published.split(":")
        for port in (inside, 19092, 19093, 7400) if name in BROKERS else (inside,):
            network.listen(name, port)
        network.addresses[f"localhost:{outside}"] = network.addresses[f"{name}:{inside}"]


def backends(network, services, folder):
    password = services["postgres"]["environment"]["POSTGRES_PASSWORD"]
    (folder / "postgres.password").write_text(password)
    minio = MinioServer(
        folder,
        access_key=services["minio"]["environment"]["MINIO_ROOT_USER"],
        secret_key=services["minio"]["environment"]["MINIO_ROOT_PASSWORD"],
        bucket="readiness",
        port=network.listen("minio", 9000),
        program=require_program("minio"),
    )
    return EmbeddedPostgres(folder, network.listen("postgres", 5432), fsync=False), minio


def run_options(service, translate, folder):
    """Variables and mounted files. Data goes to the volumes that the images declare."""
    options = [f"--env={k}={translate(v)}" for k, v in service.get("environment", {}).items()]
    folder.mkdir()
    for source, _, target in (mount.partition(":") for mount in service.get("volumes", ())):
        if source.startswith("./"):
            copy = folder / (ROOT / source).name
            copy.write_text(translate((ROOT / source).read_text()))
            copy.chmod(0o644)
            options.append(f"--volume={copy}:{target}")
    return options


async def test_the_main_job_runs_through_the_images(tmp_path):
    services = compose_services()
    async with AsyncExitStack() as cleanup:
        engine = await container_engine(cleanup)
        network = cleanup.enter_context(PortMap())
        declare_listeners(network, services)
        postgres, minio = backends(network, services, tmp_path)
        collector = await cleanup.enter_async_context(TraceCollector())
        network.addresses["otel-collector:4317"] = collector.endpoint.removeprefix("http://")

        images, entry_point, execute = {}, {}, {}
        for name in (*SERVERS, "admin"):
            service = services[name]
            if "build" in service:
                images[service["image"]] = await engine.build(service["build"]["target"])
            options = run_options(
                service, partial(network.translate, own_host=name), tmp_path / name
            )
            entry_point[name], execute[name] = await engine.container(
                images[service["image"]], options
            )

        def health_check(name):
            return [
                network.translate(word, name) for word in services[name]["healthcheck"]["test"][1:]
            ]

        def spec(name):
            command = [network.translate(word, name) for word in services[name].get("command", ())]
            return ProcessSpec(
                name=name,
                argv=(*entry_point[name], *command),
                readiness=partial(grpc_serving, health_check(name)[-1]),
                depends_on=tuple(
                    "s3" if each == "minio" else each for each in services[name]["depends_on"]
                ),
                ports=network.held[name],
                ready_timeout_s=600,
                stop_grace_s=int(services[name]["stop_grace_period"].removesuffix("s")),
            )

        specs = [postgres.spec(), minio.spec(), *map(spec, SERVERS)]
        supervisor = await cleanup.enter_async_context(Supervisor(specs, data_dir=tmp_path))
        for name in SERVERS:
            await succeed((*execute[name], *health_check(name)))
            assert await succeed((*execute[name], "id", "-u")) == "10001\n"
        bootstrap, store = network.addresses["localhost:9092"], minio.target.client(timeout_s=60)
        bucket = services["storage"]["environment"]["AQUIFER_STORAGE_S3__BUCKET"]
        await run_main_job(
            bootstrap,
            lambda *words: (*entry_point["admin"], *words),
            store,
            bucket,
            replicas=len(BROKERS),
        )
        await run_coordinated_job(bootstrap, store, bucket, brokers=len(BROKERS))
        # Exporters drop spans on a busy machine, so no single trace has to be complete.
        traced = {service for trace in collector.traces() for service in trace.services()}
        assert traced >= {f"aquifer-{n}" for n in ("broker", "manager", "metadata", "storage")}
        assert not [each.name for each in supervisor.status() if each.restarts]
