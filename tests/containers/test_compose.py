"""Both Compose files on a real engine.

The commands are the manual's, in a project and with image tags of the test's own.
"""

import json
import os
import re
import shutil
import sys
import urllib.request
from functools import partial

import pytest
from aquifer_core import __version__
from fixtures.containers.images import copy_checkout, copy_last_release
from fixtures.containers.kafka_image import stand_in_if_needed
from fixtures.containers.load import EVERY_KIND, TIERED, Load, until, until_tiered
from fixtures.deployment.manual import block
from fixtures.deployment.members import ROOT
from fixtures.deployment.previous_release import PREVIOUS_VERSION
from fixtures.deployment.shell import Shell

PROJECT = "aquifer-test"
OURS = f"--filter label=com.docker.compose.project={PROJECT}"
UP, STATUS, DOWN = block("deploy/docker/README.md", "Docker Compose", "sh").splitlines()
ALL = "docker compose --profile '*'"


@pytest.fixture
def shell(docker_engine, tmp_path):
    """A shell in a copy of the checkout."""
    variables = {
        key: value
        for key, value in os.environ.items()
        if not key.startswith(("AQUIFER_", "COMPOSE_"))
    } | {"COMPOSE_PROJECT_NAME": PROJECT, "AQUIFER_VERSION": "test"}
    tmp_path.chmod(0o755)
    update(tmp_path, copy_checkout)
    logs = ROOT / "build/reports/containers"
    logs.mkdir(parents=True, exist_ok=True)
    with Shell(tmp_path, variables) as opened:
        yield opened
        opened.run(f"{ALL} logs --no-color > {logs / tmp_path.name}.log")
        opened.run(f"{ALL} down --volumes --timeout 0")


def update(folder, copy):
    """Brokers look for tiered segments to delete every five seconds instead of minutes."""
    # A module of the other version would hide one of the same name.
    for name in ("libs", "services", "clients"):
        shutil.rmtree(folder / name, ignore_errors=True)
    copy(folder)
    for name in ("docker", "kafka"):
        with (folder / "deploy" / name / "server.properties").open("a") as file:
            file.write("log.retention.check.interval.ms=5000\n")


def on_this_host(port, topics, report):
    return Load((sys.executable,), {"bootstrap.servers": f"localhost:{port}"}, topics, report)


def admin(shell, words):
    return shell.run(STATUS.replace("status", words))


def documented(profile):
    """The command in the Compose file's comment."""
    text = (ROOT / "docker-compose.yml").read_text()
    return re.search(rf"`(docker compose --profile {profile} .*?)`", text)[1]


def exit_codes(shell):
    rows = map(json.loads, shell.run(f"{ALL} ps --all --format json").splitlines())
    return {row["Service"]: row["ExitCode"] for row in rows}


def test_a_cluster_is_upgraded_restarted_and_stopped_with_its_records(shell, report_figure):
    update(shell.folder, copy_last_release)
    load = on_this_host(9092, EVERY_KIND, report_figure)
    shell.run(f"{UP}\ndocker compose build admin")
    assert PREVIOUS_VERSION in admin(shell, "--version")
    with load.during(f"tiering with {PREVIOUS_VERSION}"):
        until_tiered(partial(admin, shell))

    shell.run(DOWN)
    update(shell.folder, copy_checkout)
    shell.run(f"{UP}\n{STATUS}")
    assert __version__ in admin(shell, "--version")

    with load.during("restart"):
        shell.run("docker compose restart")
        until(lambda: shell.run(STATUS))
    with load.during("stop and start"):
        shell.run("docker compose stop")
        assert set(exit_codes(shell).values()) == {0}, exit_codes(shell)
        shell.run(UP.replace("--build", ""))
    for topic in EVERY_KIND:
        admin(shell, f"scrub {topic}")


def test_every_profile_of_broker_nodes_serves_and_leaves_nothing(shell, report_figure):
    volumes = shell.run("docker volume ls --quiet")
    shell.run(f"{documented('stateless')}\n{documented('replica')}\n{STATUS}")
    load = on_this_host(9392, EVERY_KIND, report_figure)
    with load.during("tiering beside a stateless unit"):
        until_tiered(partial(admin, shell))

    first = min(row for row in load.acknowledged if row[0] == "tiered")
    consume = "aquifer consume tiered --bootstrap localhost:9292 --partition 0 --count 1 --keys"
    until(lambda: shell.run(consume).startswith(first[-1]))

    shell.run(DOWN)
    assert not shell.run(f"docker ps --all --quiet {OURS}")
    shell.run(DOWN.replace("#", "--volumes #", 1))
    assert shell.run("docker volume ls --quiet") == volumes


def test_apache_kafka_tiers_through_the_plugin(
    shell, kafka_installation, kafka_plugin, report_figure
):
    if stand_in_if_needed(shell.folder, kafka_installation, kafka_plugin):
        report_figure("Apache Kafka runs on a stand-in for its base image.")
    shell.run(documented("kafka"))
    load = on_this_host(9192, {"tiered": TIERED}, report_figure)
    with load.during("tiering with Apache Kafka"):
        until_tiered(lambda words: shell.run(f"aquifer {words}"))
    with load.during("restart of Apache Kafka and the services"):
        shell.run("docker compose --profile kafka restart")
    until(lambda: shell.run("aquifer kafka check --bootstrap localhost:9192"))


def test_the_services_run_alone(shell):
    _, up = block("docs/install/deployment.md", "Only the services").splitlines()
    shell.run(f"{up}\naquifer store check\naquifer status")
    with urllib.request.urlopen("http://127.0.0.1:7900/", timeout=60) as page:
        assert b"Aquifer" in page.read()
