"""Static checks of docker-compose.yml: references exist and settings are valid."""

import re
from pathlib import Path
from typing import Any

import pytest
import typer
import yaml
from aquifer_admin.cli import app
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.properties import load_properties, parse_override
from aquifer_broker.unit.addresses import worker_configs
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata.settings import MetadataSettings
from aquifer_rpc.auth.private_network import PRIVATE_NETWORK
from aquifer_rpc.process.environment import load_settings
from aquifer_rpc.server.protection import check_protection
from aquifer_storage.settings import StorageSettings
from fixtures.deployment.compose import (
    COMPOSE,
    COMPOSE_FILE,
    SERVICES,
    VARIABLE,
    published_ports,
    resolved,
    services_only,
)
from fixtures.deployment.members import ROOT

_BROKERS = sorted(name for name in SERVICES if name.startswith("broker-"))
_NODES = [*_BROKERS, "replica-1", "stateless"]
_SETTINGS = {
    "storage": (StorageSettings, "AQUIFER_STORAGE_"),
    "metadata": (MetadataSettings, "AQUIFER_METADATA_"),
    "replica-metadata": (MetadataSettings, "AQUIFER_METADATA_"),
    "manager": (ManagerSettings, "AQUIFER_MANAGER_"),
    "coordinator": (CoordinatorSettings, "AQUIFER_COORDINATOR_"),
}

every_service = pytest.mark.parametrize("name", sorted(SERVICES))


@every_service
def test_images_are_pinned(name: str) -> None:
    service = SERVICES[name]
    image = resolved(service["image"])
    if image.startswith("aquifer/"):
        # Exactly one service builds each image, and none looks for it in a registry.
        [builder] = [
            s for s in SERVICES.values() if s["image"] == service["image"] and "build" in s
        ]
        assert service["pull_policy"] == "never"
        text = _dockerfile(builder).read_text()
        stages = re.findall(r" AS (\S+)", text)
        bases = [base for base in re.findall(r"^FROM (\S+)", text, re.M) if base not in stages]
    else:
        bases = [image]
    for base in bases:
        tag = base.rpartition(":")[2]
        assert re.search(r"\d+\.\d+|RELEASE\.", tag), base
        assert "/" not in base.split("/")[0] or base.count("/") < 2, base


@every_service
def test_every_service_that_stays_has_a_health_check(name: str) -> None:
    service = SERVICES[name]
    if service.get("profiles") == ["tools"]:
        assert "restart" not in service
        return
    check = service["healthcheck"]
    assert check["test"][0] == "CMD"
    assert {"interval", "timeout", "retries", "start_period"} <= set(check)
    # A start is noticed soon, and an idle stack starts few processes.
    assert int(check["start_interval"].removesuffix("s")) <= 5
    assert int(check["interval"].removesuffix("s")) >= 30
    assert service["restart"] == "unless-stopped"


@every_service
def test_no_health_check_starts_python(name: str) -> None:
    assert "python" not in SERVICES[name].get("healthcheck", {}).get("test", [])


@pytest.mark.parametrize("name", ["docker-compose.yml", "docker-compose.services.yml"])
def test_a_file_declares_exactly_the_volumes_of_its_services(name: str) -> None:
    file = yaml.safe_load((ROOT / name).read_text())
    mounts = [mount for each in file["services"] for mount in SERVICES[each].get("volumes", ())]
    assert {mount.partition(":")[0] for mount in mounts if mount[0] != "."} == set(file["volumes"])


def test_building_the_console_also_renews_the_command() -> None:
    assert SERVICES["console"]["build"]["tags"] == [SERVICES["admin"]["image"]]


@every_service
def test_dependencies_exist_and_are_waited_for_until_they_are_healthy(name: str) -> None:
    for other, condition in SERVICES[name].get("depends_on", {}).items():
        assert condition == {"condition": "service_healthy"}
        assert "healthcheck" in SERVICES[other]


def test_brokers_wait_for_metadata_and_never_for_the_cold_path() -> None:
    """SR-36."""
    for name in _BROKERS:
        assert set(SERVICES[name]["depends_on"]) == {"metadata"}


@pytest.mark.parametrize("name", sorted(_SETTINGS))
def test_the_service_accepts_its_variables(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    settings_type, prefix = _SETTINGS[name]
    variables = resolved(SERVICES[name]["environment"])
    shared = {"PGPASSWORD", "OTEL_SERVICE_NAME", PRIVATE_NETWORK}
    assert all(key.startswith(prefix) for key in variables.keys() - shared)
    for key, value in variables.items():
        monkeypatch.setenv(key, value)
    settings = load_settings(settings_type, prefix)
    check_protection(settings.grpc, prefix)
    assert settings.telemetry.otlp_endpoint == "http://otel-collector:4317"


@pytest.mark.parametrize(("service", "name"), [("admin", "status"), ("console", "console")])
def test_the_admin_command_understands_its_variables(service: str, name: str) -> None:
    command: Any = typer.main.get_command(app).commands[name]  # type: ignore[attr-defined]
    known = {variable for each in command.params for variable in _variables_of(each)}
    assert known >= set(SERVICES[service]["environment"]) - {PRIVATE_NETWORK}


def test_the_console_exports_its_findings() -> None:
    variables = SERVICES["console"]["environment"]
    assert variables["AQUIFER_ADMIN_TELEMETRY__OTLP_ENDPOINT"] == "http://otel-collector:4317"


def _variables_of(parameter: Any) -> list[str]:
    return parameter.envvar if isinstance(parameter.envvar, list) else [str(parameter.envvar)]


def test_every_variable_of_the_file_is_explained_and_no_other() -> None:
    page = (ROOT / "deploy/docker/README.md").read_text()
    assert set(re.findall(r"`(AQUIFER_\w+)`", page)) == set(
        re.findall(r"(?<!\$)\$\{(\w+)", COMPOSE_FILE.read_text())
    )


def test_credentials_and_addresses_of_both_ends_agree(monkeypatch: pytest.MonkeyPatch) -> None:
    storage = resolved(SERVICES["storage"]["environment"])
    minio = resolved(SERVICES["minio"]["environment"])
    assert storage["AQUIFER_STORAGE_S3__ACCESS_KEY"] == minio["MINIO_ROOT_USER"]
    assert storage["AQUIFER_STORAGE_S3__SECRET_KEY"] == minio["MINIO_ROOT_PASSWORD"]
    postgres = resolved(SERVICES["postgres"]["environment"])
    dsn = resolved(SERVICES["metadata"]["environment"])["AQUIFER_METADATA_DATABASE__DSN"]
    user, database = postgres["POSTGRES_USER"], postgres["POSTGRES_DB"]
    assert dsn == f"postgresql://{user}@postgres:5432/{database}?sslmode=disable"
    given = resolved(SERVICES["metadata"]["environment"])["PGPASSWORD"]
    assert given == postgres["POSTGRES_PASSWORD"]


@every_service
def test_no_secret_is_put_into_an_address(name: str) -> None:
    """Where a password with `@`, `/` or `%` in it would be taken for something else."""
    for key, value in (SERVICES[name].get("environment") or {}).items():
        assert not re.search(r"\w+://.*\$\{\w+(PASSWORD|KEY)", str(value)), key


@every_service
def test_logs_do_not_fill_the_disk(name: str) -> None:
    """Docker itself keeps every line by default."""
    service = SERVICES[name]
    if service.get("profiles") != ["tools"]:
        assert {"max-size", "max-file"} <= service["logging"]["options"].keys()


def test_monitoring_containers_have_memory_limits() -> None:
    for name in ("otel-collector", "jaeger", "prometheus", "grafana"):
        assert re.fullmatch(r"\d+m", SERVICES[name]["mem_limit"])
    collector = yaml.safe_load((ROOT / "deploy/otel-collector/config.yaml").read_text())
    refuses_at = collector["processors"]["memory_limiter"]["limit_mib"]
    assert refuses_at < int(SERVICES["otel-collector"]["mem_limit"].removesuffix("m"))


@every_service
def test_secrets_come_from_variables_with_a_local_default(name: str) -> None:
    for key, value in (SERVICES[name].get("environment") or {}).items():
        if re.search(r"PASSWORD|SECRET|ACCESS_KEY|ROOT_USER", key):
            assert VARIABLE.fullmatch(value), key


@every_service
def test_addresses_name_services_of_the_file(name: str) -> None:
    texts = [str(each) for each in (SERVICES[name].get("environment") or {}).values()]
    if name in _NODES:
        texts += [str(value) for value in _broker_config(name).properties.values()]
    for host, port in re.findall(r"(?<![\w.-])([a-z][\w-]+):(\d{4,5})\b", " ".join(texts)):
        assert host in SERVICES or host == "localhost", f"{host}:{port}"


@every_service
def test_mounted_files_exist_and_volumes_are_declared(name: str) -> None:
    for mount in SERVICES[name].get("volumes", []):
        source, target, *mode = mount.split(":")
        if source.startswith("."):
            assert (ROOT / source).exists(), source
            assert mode == ["ro,z"]
        else:
            assert source in COMPOSE["volumes"]
        assert target.startswith("/")


def test_every_declared_volume_is_used_by_one_service() -> None:
    mounts = [
        mount.split(":")[0]
        for service in SERVICES.values()
        for mount in service.get("volumes", [])
        if not mount.startswith(".")
    ]
    assert sorted(mounts) == sorted(COMPOSE["volumes"])


def test_published_ports_do_not_clash_and_stay_on_this_machine() -> None:
    hosts = [port for service in resolved(SERVICES).values() for port in published_ports(service)]
    assert {address for address, _, _ in hosts} == {"127.0.0.1"}
    assert len({port for _, port, _ in hosts}) == len(hosts)


@every_service
def test_every_built_image_is_the_target_of_its_name(name: str) -> None:
    build = SERVICES[name].get("build")
    if build is not None and "dockerfile" not in build:
        target = SERVICES[name]["image"].removeprefix("aquifer/").partition(":")[0]
        target = {"console": "admin"}.get(target, target)
        assert (build["context"], build["target"]) == (".", target)
        assert f" AS {target}\n" in (ROOT / "Dockerfile").read_text()


@pytest.mark.parametrize("name", _BROKERS)
def test_the_broker_knows_every_key_of_its_configuration(name: str) -> None:
    config = _broker_config(name)
    assert config.unknown_keys == ()
    assert config.remote_storage_enabled
    assert config.node_id == int(name.removeprefix("broker-"))


def test_the_replica_has_its_own_metadata_service_and_reads_the_others() -> None:
    config = _broker_config("replica-1")
    assert config.unknown_keys == ()
    assert config.properties["aquifer.read.replica.of"] == "auto"
    assert config.properties["aquifer.metadata.endpoints"] == "replica-metadata:7200"
    assert config.properties["remote.log.metadata.endpoints"] == "metadata:7200"


@pytest.mark.parametrize("name", _NODES)
def test_advertised_broker_addresses_are_reachable(name: str) -> None:
    workers = zip(
        worker_configs(_broker_config(name)), published_ports(resolved(SERVICES[name])), strict=True
    )
    for worker, (config, (_, outside, inside)) in enumerate(workers):
        listening = {each.name: each.port for each in config.listeners}
        advertised = {each.name: each for each in config.advertised_listeners}
        for listener in ("INTERNAL", config.values["inter.broker.listener.name"]):
            assert str(advertised[listener]) == f"{listener}://{name}:{listening[listener]}"
        assert inside == listening["EXTERNAL"]
        assert outside == advertised["EXTERNAL"].port
        log_service = config.values["aquifer.broker.log.service.advertised"]
        assert log_service == f"{name}:{7400 + worker}"


@pytest.mark.parametrize("name", _BROKERS)
def test_logs_of_a_broker_are_on_its_volume(name: str) -> None:
    targets = [mount.split(":")[1] for mount in SERVICES[name]["volumes"]]
    assert [str(path) for path in _broker_config(name).log_dirs] == targets[:1]


def test_apache_kafka_overrides_only_what_its_properties_have() -> None:
    service = SERVICES["kafka"]
    assert service["profiles"] == ["kafka"]
    command = service["command"][-1]
    [mount] = [each for each in service["volumes"] if each.startswith("./")]
    properties = load_properties(ROOT / mount.split(":")[0])
    overridden = dict(re.findall(r"--override ([\w.]+)=(\S+)", command))
    assert overridden
    assert overridden.keys() <= properties.keys()
    for key in ("storage", "metadata"):
        [endpoint] = [
            value for name, value in overridden.items() if name.endswith(f"{key}.endpoints")
        ]
        listen = SERVICES[key]["environment"][f"AQUIFER_{key.upper()}_GRPC__LISTEN"]
        assert endpoint == f"{key}:{listen.rpartition(':')[2]}"
    jar = _dockerfile(service).read_text().split()[-2].rpartition("/")[2]
    for role in ("storage", "metadata"):
        assert properties[f"remote.log.{role}.manager.class.path"] == f"/opt/aquifer/{jar}"


def test_the_manager_keeps_its_directory_on_a_volume() -> None:
    manager = SERVICES["manager"]
    targets = [mount.split(":")[1] for mount in manager["volumes"]]
    assert manager["environment"]["AQUIFER_MANAGER_DATA_DIR"] in targets


def test_coordinators_share_no_name_and_no_port() -> None:
    service = SERVICES["coordinator"]

    assert resolved(service["deploy"]["replicas"]) == "1"
    assert not service.keys() & {"ports", "hostname", "container_name"}
    assert "AQUIFER_COORDINATOR_ADVERTISED" not in service["environment"]


def test_the_services_only_form_names_nothing_that_it_leaves_out() -> None:
    services = services_only()
    assert services.keys() == {"postgres", "minio", "storage", "metadata", "console"}
    assert services["storage"]["environment"]["AQUIFER_STORAGE_METADATA__ENDPOINTS"]
    for service in services.values():
        hosts = re.findall(r"([a-z][\w-]+):\d{4,5}\b", " ".join(service["environment"].values()))
        assert {*hosts, *service.get("depends_on", ())} <= services.keys()


@pytest.mark.parametrize(
    ("shell", "ports"),
    [
        ({}, set()),
        ({"AQUIFER_SERVICES_BIND": "192.0.2.1"}, {7100, 7200}),
        ({"AQUIFER_BIND": "192.0.2.1"}, {7100, 7200, 7500, 7501, 7600, 7900}),
    ],
)
def test_other_hosts_reach_only_the_ports_that_were_asked_for(
    shell: dict[str, str], ports: set[int]
) -> None:
    published = [port.split(":") for s in services_only(**shell).values() for port in s["ports"]]
    assert {int(port) for address, port, _ in published if address != "127.0.0.1"} == ports


@pytest.mark.parametrize("name", [*_NODES, *_SETTINGS, "console", "postgres", "minio"])
@pytest.mark.parametrize("bind", ["AQUIFER_BIND", "AQUIFER_SERVICES_BIND"])
def test_compose_makes_the_statement_only_while_it_publishes_on_loopback(name, bind):
    """Compose refuses a file in which `init` is not a boolean, and prints that value."""

    def statement(**shell):
        service = resolved(SERVICES[name], **shell)
        if name not in ("postgres", "minio"):
            assert service["environment"][PRIVATE_NETWORK] == service["init"]
        return service["init"]

    assert statement() == "true"
    assert re.fullmatch(f"{bind} .*, set {PRIVATE_NETWORK}=true", statement(**{bind: "192.0.2.1"}))
    assert statement(**{bind: "192.0.2.1", PRIVATE_NETWORK: "true"}) == "true"


def test_no_image_makes_the_statement() -> None:
    assert PRIVATE_NETWORK not in (ROOT / "Dockerfile").read_text()


def test_the_console_gets_kafkas_address_and_client_file_on_request() -> None:
    given = {"AQUIFER_ADMIN_BOOTSTRAP": "kafka:9092", "AQUIFER_ADMIN_COMMAND_CONFIG": "./client"}
    assert not any(map(services_only()["console"]["environment"].get, given))
    console = services_only(**given)["console"]
    [mount] = console["volumes"]
    assert (mount["source"], mount["read_only"]) == ("./client", True)
    assert [console["environment"][name] for name in given] == ["kafka:9092", mount["target"]]
    command: Any = typer.main.get_command(app).commands["console"]  # type: ignore[attr-defined]
    assert given.keys() <= {name for each in command.params for name in _variables_of(each)}


@pytest.mark.parametrize("name", [name for name in SERVICES if "build" in SERVICES[name]])
def test_the_classic_builder_can_build_every_image(name: str) -> None:
    """Compose falls back to it without buildx. It ignores other keys, and refuses BuildKit's syntax."""
    assert SERVICES[name]["build"].keys() <= {"context", "dockerfile", "target", "args", "tags"}
    text = _dockerfile(SERVICES[name]).read_text()
    assert not re.search(r"^# *syntax=|^RUN --|^(COPY|ADD) --(?!from|chown)|<<", text, re.M)


def _dockerfile(service: dict[str, Any]) -> Path:
    return ROOT / service["build"]["context"] / service["build"].get("dockerfile", "Dockerfile")


def _broker_config(name: str) -> BrokerConfig:
    """The broker's configuration from the mounted file and overrides."""
    service = SERVICES[name]
    [mount] = [each for each in service["volumes"] if each.split(":")[1] == service["command"][0]]
    properties = load_properties(Path(ROOT / mount.split(":")[0]))
    flags = {
        "--override=": "",
        "--read-replica-of=": "aquifer.read.replica.of=",
        "--workers=": "aquifer.broker.workers=",
        "--topics=": "aquifer.read.replica.topics=",
    }
    overrides = [re.sub(r"^--[\w-]+=", lambda m: flags[m[0]], e) for e in service["command"][1:]]
    properties.update(parse_override(resolved(text)) for text in overrides)
    return BrokerConfig.parse(properties)
