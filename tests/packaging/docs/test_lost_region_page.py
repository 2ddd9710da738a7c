"""The Compose and Helm procedures for a lost region fit the files that they use."""

import re

import yaml
from fixtures.deployment.compose import SERVICES
from fixtures.deployment.helm import render, secret_data
from fixtures.deployment.manual import block


def test_compose_starts_no_broker_or_manager_before_the_rebuild():
    started = (
        block("docs/operate/lost-region.md", "Compose")
        .splitlines()[0]
        .partition("--wait")[2]
        .split()
    )
    for name in (*started, "admin"):
        started += SERVICES[name].get("depends_on", ())
    assert set(started) == {"metadata", "storage", "postgres", "minio"}
    override = yaml.safe_load(block("docs/operate/lost-region.md", "Compose", "yaml"))["services"][
        "storage"
    ]
    assert override["environment"].keys() <= SERVICES["storage"]["environment"].keys()


def test_helm_starts_no_broker_or_manager_before_the_rebuild():
    script = block("docs/operate/lost-region.md", "Helm")
    first, second = (render("aquifer", *each.split()) for each in re.findall(r"--set \S+", script))

    def workloads(manifests):
        return {name for kind, name in manifests if kind in ("Deployment", "StatefulSet")}

    assert workloads(first) == {"aquifer-storage", "aquifer-metadata", "aquifer-console"}
    assert workloads(second) >= {"aquifer-broker", "aquifer-manager", "aquifer-coordinator"}
    script = block("docs/install/kubernetes.md", "Run the command")
    assert ("Deployment", re.search(r"deployment/(\S+)", script)[1]) in first
    assert "operator.token" in secret_data(first, re.search(r"get secret (\S+)", script)[1])
