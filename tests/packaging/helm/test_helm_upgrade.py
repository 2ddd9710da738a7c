"""Upgrades of an installed release."""

import base64
import copy
import json
import shutil

import pytest
import yaml
from aquifer_core import __version__
from fixtures.deployment.helm import CHART, helm, of_kind, pods, render, secret_data
from fixtures.deployment.kubernetes_api import installed

BROKERS = {"enabled": True}
CREDENTIALS = ("Secret", "aquifer-credentials")


@pytest.fixture(scope="module")
def reused(tmp_path_factory):
    """The chart as `--reuse-values` renders it: with the defaults of the first installation.

    Stored by 0.2.0: values without these keys.
    """
    chart = shutil.copytree(CHART, tmp_path_factory.mktemp("reused") / "chart")
    values = yaml.safe_load((chart / "values.yaml").read_text())
    del (
        values["privateNetwork"],
        values["console"],
        values["coordinator"],
        values["statelessBroker"],
        values["broker"]["stateless"],
        values["gcs"],
        values["azure"],
        values["zones"],
        values["externalClients"],
        values["storage"]["minReadySeconds"],
        values["metadata"]["minReadySeconds"],
        values["manager"]["minReadySeconds"],
    )
    (chart / "values.yaml").write_text(yaml.safe_dump(values))
    return chart


@pytest.fixture(scope="module")
def release(reused):
    return render(chart=reused, broker=BROKERS)


def test_reused_values_start_no_coordinator(release):
    """Its image may be missing from the user's registry."""
    assert "aquifer-coordinator" not in of_kind(release, "Deployment")
    assert {pod.credentials["identities"] for pod in pods(release)} == {"identities"}


def test_what_is_enabled_on_reused_values_has_the_defaults(reused):
    values = {"broker": BROKERS, "statelessBroker": {"enabled": True}, "console": {"enabled": True}}
    values["zones"] = {"names": ["a"]}
    upgraded = render(chart=reused, coordinator={"enabled": True}, **values)
    kinds = ("Deployment", "StatefulSet", "PodDisruptionBudget", "Service")
    fresh = render(**values)
    assert [of_kind(upgraded, each) for each in kinds] == [of_kind(fresh, each) for each in kinds]


def test_generated_secrets_are_kept(release, tmp_path):
    with installed(release, tmp_path) as options:
        upgraded = render("aquifer", *options, broker=BROKERS)
    assert upgraded["Secret", "aquifer-tls"] == release["Secret", "aquifer-tls"]
    before, after = (secret_data(each, "aquifer-credentials") for each in (release, upgraded))
    assert before == after
    assert "coordinator" not in after["identities"]
    assert of_kind(upgraded, "StatefulSet") == of_kind(release, "StatefulSet")

    with installed(upgraded, tmp_path) as options:
        assert render("aquifer", *options, broker=BROKERS) == upgraded


@pytest.mark.parametrize(
    ("token", "line", "accepted"),
    [
        (False, "coordinator coordinator cert:a", False),
        (True, "# coordinator coordinator cert:a", False),
        (True, "batches  coordinator cert:a", True),
    ],
)
def test_an_own_secret_must_admit_the_coordinator(release, tmp_path, token, line, accepted):
    texts = {"identities": f"a broker cert:b\n{line}\n"}
    if token:
        texts["coordinator.token"] = "token"
    data = {key: base64.b64encode(text.encode()).decode() for key, text in texts.items()}
    own = {"existingSecret": CREDENTIALS[1]}
    with installed({CREDENTIALS: release[CREDENTIALS] | {"data": data}}, tmp_path) as options:
        result = helm("template", "aquifer", *options, broker=BROKERS, security=own)
    assert (result.returncode == 0) == accepted, result.stderr
    assert accepted or "coordinator.enabled=false" in result.stderr


def test_stateless_brokers_do_not_replace_a_running_statefulset(release, tmp_path):
    with installed(release, tmp_path) as options:
        result = helm("template", "aquifer", *options, broker=BROKERS | {"stateless": True})
    assert result.returncode != 0
    assert "statelessBroker.enabled=true" in result.stderr


@pytest.mark.parametrize(
    ("values", "metadata", "others"),
    [
        ({"metadata": {"imageTag": "next"}}, "next", "old"),
        ({"storage": {"imageTag": "old"}}, "old", "old"),
        ({"metadata": {"imageTag": "next"}, "image": {"repository": "x", "tag": "a"}}, "next", "a"),
        ({}, __version__, __version__),
    ],
)
def test_an_upgrade_of_one_component_leaves_the_others_on_their_tag(
    release, tmp_path, values, metadata, others
):
    older = {
        key: json.loads(json.dumps(each).replace(f':{__version__}"', ':old"'))
        for key, each in release.items()
    }
    off = {"enabled": False}
    with installed(older, tmp_path) as options:
        upgraded = render(
            "aquifer", *options, broker=BROKERS, coordinator=off, console=off, **values
        )
    tags = {
        pod.container["name"]: pod.container["image"].rpartition(":")[2]
        for pod in pods(upgraded, ["Deployment", "StatefulSet", "Job"])
    }
    assert tags == dict.fromkeys(("metadata", "migration"), metadata) | dict.fromkeys(
        ("storage", "manager", "broker"), others
    )


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"broker": BROKERS | {"persistence": {"size": "100G"}}}, "--cascade=orphan"),
        ({"manager": {"persistence": {"storageClass": "a"}}}, "manager.persistence.storageClass"),
        ({"tls": {"serverName": "aquifer-stor"}}, "previous tls.serverName"),
        ({"clusterDomain": "example"}, "previous clusterDomain"),
    ],
)
def test_what_cannot_change_is_refused_before_the_migration(release, tmp_path, values, named):
    with installed(release, tmp_path) as options:
        result = helm("template", "aquifer", *options, **{"broker": BROKERS} | values)
    assert result.returncode != 0
    assert named in result.stderr


def test_a_size_in_the_api_servers_unit_is_no_change(release, tmp_path):
    stored = copy.deepcopy(release)
    [claim] = stored["StatefulSet", "aquifer-broker"]["spec"]["volumeClaimTemplates"]
    claim["spec"]["resources"]["requests"]["storage"] = "1536Gi"
    broker = BROKERS | {"persistence": {"size": "1.5Ti"}}
    with installed(stored, tmp_path) as options:
        result = helm("template", "aquifer", *options, broker=broker)
    assert result.returncode == 0, result.stderr
