"""Every configuration that a page shows starts its process.

A new example is found by itself; a new kind of example needs a starter here.
"""

import itertools
import re
import shlex
from collections import Counter
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

import pytest
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_rpc.tls.contexts import new_context
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from aquifer_standalone.readiness import grpc_serving, kafka_serving
from fixtures.clients.key_stores import trust_store
from fixtures.deployment.compose import services_of
from fixtures.deployment.examples import examples, examples_in
from fixtures.deployment.main_job import succeed
from fixtures.deployment.members import ROOT
from fixtures.deployment.reader import free_port_offset
from fixtures.deployment.site import Site
from fixtures.deployment.started_chart import started_chart
from fixtures.deployment.started_compose import start_compose
from fixtures.storage.object_store import S3Endpoint
from fixtures.supervised import running

# These are steps of a procedure, which the named test follows from the page. The numbers keep a new
# one from hiding among them.
ELSEWHERE = {
    ("deploy/kafka/README.md", "edit"): (6, "e2e/kafka_plugin/test_moving_in_and_out.py"),
    ("docs/side/mirror-maker.md", "MirrorMaker"): (1, "soak/test_mirror_maker.py"),
    ("docs/operate/lost-region.md", "aquifer-standalone"): (1, "e2e/test_lost_region.py"),
    ("docs/install/kubernetes.md", "kubectl"): (1, "containers/test_kubernetes.py"),
}
# Its test fails unless it has run every block.
TUTORIAL = "docs/tutorial-kafka.md"
SERVICE_PORTS = {"metadata": 7200, "storage": 7100, "manager": 7300}

_REPLICA_METADATA_PORT = 7250
_DSN = {"AQUIFER_METADATA_DATABASE__DSN": "postgresql://database"}
_PASSWORD = "PASSWORD"
_node_ids = itertools.count(1)
_started_kinds = set()


def every(*kinds, marks=()):
    """Parametrizes a test with the examples of these kinds."""
    _started_kinds.update(kinds)
    chosen = [example for example in own_examples() if example.kind in kinds]
    cases = [pytest.param(example, id=str(example), marks=marks) for example in chosen]
    return pytest.mark.parametrize("example", cases)


def own_examples():
    return [
        example
        for example in examples()
        if example.page != TUTORIAL and (example.page, example.kind) not in ELSEWHERE
    ]


def last_example(page, kind):
    return [found.settings for found in examples() if (found.page, found.kind) == (page, kind)][-1]


def service(site, name, variables):
    address = site.address(name, 1)
    env = site.variables(variables, name) | {f"AQUIFER_{name.upper()}_GRPC__LISTEN": address}
    return site.process(name, name, env=env, readiness=partial(grpc_serving, address))


def broker(site, properties, *arguments):
    """A broker with the files that the pages name. Properties that are not a whole file add to the smallest one."""
    if "aquifer.metadata.endpoints" not in properties:
        smallest, *_ = (found for found in examples() if found.page == "clients/broker/README.md")
        properties = smallest.settings | properties
    site.workers["broker"] = int(properties.get("aquifer.broker.workers", 1))
    properties = {key: site.translate(value, "broker") for key, value in properties.items()}
    if "node.id" in properties:  # All examples join one cluster.
        properties["node.id"] = str(next(_node_ids))
    authority = site.outside.authority
    pair = authority.issue("broker")
    tls = new_context(ca_pem=authority.certificate.decode())
    tls.load_cert_chain(
        site.write("broker", "/etc/aquifer/broker.pem", pair.key + pair.certificate)
    )
    site.write("broker", "/etc/aquifer/ca.pem", authority.certificate)
    site.write("broker", "/etc/aquifer/users.properties", f"admin=...\nops={_PASSWORD}\n")
    file = site.write("broker", "server.properties", format_properties(properties))

    async def is_serving():
        for host, port in re.findall(r"//([\d.]+):(\d+)", properties["listeners"]):
            for worker in range(site.workers["broker"]):
                ask = partial(kafka_serving, host, int(port) + worker)
                if not (await ask(tls=tls if "ssl.keystore.location" in properties else None)):
                    return False
        return True

    return site.process("broker", "broker", file, *arguments, env={}, readiness=is_serving)


def started_cluster(tmp_path_factory, s3_server, new_bucket, postgres_dsn):
    """The services that examples name, and a broker with every login of its page."""
    folder = tmp_path_factory.mktemp("cluster")
    with Site(folder, s3_server, new_bucket, postgres_dsn) as site, ExitStack() as processes:
        site.shared = {port: site.address(name, 1) for name, port in SERVICE_PORTS.items()}
        store = {
            f"AQUIFER_STORAGE_S3__{key}": "" for key in ("ENDPOINT", "ACCESS_KEY", "SECRET_KEY")
        } | {"AQUIFER_STORAGE_METADATA__ENDPOINTS": "127.0.0.1:7200"}
        secured = last_example("docs/secure/kafka-security.md", "broker")
        for spec in (
            service(site, "metadata", _DSN),
            service(site, "storage", store),
            service(site, "manager", last_example("services/manager/README.md", "aquifer-manager")),
            broker(site, secured | {"super.users": f"{secured['super.users']};User:ops"}),
        ):
            processes.enter_context(running(site.confined(spec), site.root(spec.name)))
        yield site


# Clients have a cluster of their own, because the brokers of finished examples stay in the other's
# metadata for a while.
cluster = pytest.fixture(started_cluster, scope="module", name="cluster")
joined_cluster = pytest.fixture(started_cluster, scope="module", name="joined_cluster")


@pytest.fixture
def member(site, joined_cluster):
    """A site that finds the cluster's services at their usual ports."""
    site.shared = dict(joined_cluster.shared)
    return site


@pytest.mark.wide
@every("broker")
async def test_a_broker_starts(member, example):
    specs, arguments = [], []
    if f":{_REPLICA_METADATA_PORT}" in example.settings.get("aquifer.metadata.endpoints", ""):
        specs.append(service(member, "metadata", _DSN))
        member.shared[_REPLICA_METADATA_PORT] = member.address("metadata", 1)
    if command := re.search(r"`aquifer-broker \S+ (.*?)`", (ROOT / example.page).read_text()):
        arguments = shlex.split(command[1].replace("CLUSTER", "auto"))
    async with member.started(*specs, broker(member, example.settings, *arguments)):
        pass


@pytest.mark.wide
@every("aquifer-storage", "aquifer-metadata", "aquifer-manager", "aquifer-coordinator")
async def test_a_service_starts(member, example):
    assert example.command == (example.kind,)
    variables = {name: value.replace("...", "example") for name, value in example.settings.items()}
    specs = []
    if (
        example.kind == "aquifer-storage"
    ):  # The cluster's metadata service is bound to another store.
        specs.append(service(member, "metadata", _DSN))
        member.shared[SERVICE_PORTS["metadata"]] = member.address("metadata", 1)
    specs.append(service(member, example.kind.removeprefix("aquifer-"), variables))
    async with member.started(*specs):
        pass


@pytest.mark.wide
@every("client", "aquifer")
async def test_the_command_signs_in(cluster, example):
    """It asks the broker for quotas, in place of what the page goes on to do."""
    host, authority = f"client-{example.line}", cluster.outside.authority
    variables = {"AQUIFER_ADMIN_BOOTSTRAP": "broker:9092", "AQUIFER_ADMIN_COMMAND_CONFIG": "own"}
    properties = example.settings
    if example.kind == "aquifer":
        variables = example.settings
        properties = last_example("docs/secure/kafka-security.md", "client")
    cluster.hosts = {"broker"}
    properties = {key: cluster.translate(value, host) for key, value in properties.items()}
    cluster.write(host, variables["AQUIFER_ADMIN_COMMAND_CONFIG"], format_properties(properties))
    cluster.write(host, "ca.pem", authority.certificate)
    cluster.write(host, "truststore.jks", trust_store(authority, password=_PASSWORD))
    env = cluster.variables(variables, host) | {"STORE_PASSWORD": _PASSWORD}
    env |= {
        f"AQUIFER_ADMIN_{name.upper()}": cluster.shared[port]
        for name, port in SERVICE_PORTS.items()
    }
    await cluster.run(cluster.process(host, "admin", "quotas", "list", env=env, readiness=None))


@every("plugin", marks=pytest.mark.wide)
async def test_apache_kafka_starts(member, kafka_installation, kafka_plugin, example):
    member.write("kafka", "/opt/aquifer/aquifer-kafka-plugin.jar", kafka_plugin.read_bytes())
    properties = {key: member.translate(value, "kafka") for key, value in example.settings.items()}
    settings = KafkaSettings(installation=kafka_installation, properties=properties)
    async with member.started(*KafkaCluster(settings, member.root("kafka")).specs()):
        pass


@every("chart", marks=pytest.mark.wide)
async def test_the_chart_starts(site, example):
    values = example.settings
    if {"broker", "statelessBroker"} & values.keys():
        # An example may be about brokers that an earlier one has turned on.
        own = values.get("broker", {"stateless": True})
        values = values | {"broker": {"enabled": True} | own}
    async with started_chart(site, values):
        pass


@every("docker", "compose override", marks=pytest.mark.wide)
async def test_compose_starts(site, example):
    if example.kind == "docker":
        assert example.command[1] == "compose"
        file = re.search(r"-f (\S+)", " ".join(example.command))
        services = services_of(file[1] if file else "docker-compose.yml", **example.settings)
        names = [name for name, service in services.items() if "profiles" not in service]
    else:
        services = services_of("docker-compose.yml", example.settings["services"])
        names = example.settings["services"]
    await start_compose(site, services, names)


@every("aquifer-standalone", marks=pytest.mark.wide)
async def test_the_standalone_stack_starts(site, example):
    env = site.variables(example.settings, "standalone")
    spec = site.confined(site.process("standalone", "standalone", env=env, readiness=None))
    command = ("env", *(f"{name}={value}" for name, value in spec.env.items()), *spec.argv)
    data, ports = f"--data={spec.cwd}/data", f"--port-offset={free_port_offset()}"
    try:
        await succeed((*command, *example.command[1:], data, ports))
    finally:
        await succeed((*command, "down", data))


def test_every_example_has_a_starter():
    assert not [str(example) for example in own_examples() if example.kind not in _started_kinds]
    assert {example.kind for example in own_examples()} == _started_kinds
    found = Counter((example.page, example.kind) for example in examples())
    for key, (count, test) in ELSEWHERE.items():
        assert found[key] == count, f"make sure that tests/{test} runs the examples of {key}"
        assert (ROOT / "tests" / test).exists()


@pytest.mark.parametrize(
    ("language", "text", "kinds"),
    [
        ("", "num.partitions=3", ["broker"]),
        ("sh", "export AQUIFER_STORAGE_WORKERS=2\naquifer-storage", ["aquifer-storage"]),
        ("sh", "export AQUIFER_STORAGE_WORKERS=2", ["unknown"]),
        ("sh", "docker run -e AQUIFER_STORAGE_WORKERS=2 image", ["docker"]),
        ("sh", "helm upgrade aquifer deploy/helm \\\n --set broker.enabled=true", ["chart"]),
        ("toml", "workers = 2", ["unknown"]),
        ("sh", "aquifer topics alter orders --set retention.ms=1d", []),
    ],
)
def test_examples_are_found_in_every_form(language, text, kinds):
    found = examples_in("page.md", f"```{language}\n{text}\n```\n")
    assert [example.kind for example in found] == kinds


def test_a_process_that_names_another_host_is_not_started(tmp_path):
    store = S3Endpoint(endpoint="127.0.0.1:1", access_key="", secret_key="")
    with Site(tmp_path, store, None, "postgresql://127.0.0.1:1") as site:
        spec = site.confined(service(site, "storage", {}))
        with pytest.raises(AssertionError, match="names other hosts"):
            site.confined(replace(spec, env={"ENDPOINT": "https://s3.example.com"}))
