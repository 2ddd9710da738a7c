"""The addresses that the chart's brokers advertise: names that outlive a pod, and those for clients outside."""

import json
import re

import pytest
import yaml
from fixtures.deployment.helm import (
    DOMAIN,
    certificate_names,
    config_of,
    helm,
    of_kind,
    pods,
    pods_of,
    render,
    without_init,
)
from fixtures.deployment.kubernetes_api import installed
from fixtures.deployment.members import ROOT

BROKERS = {"enabled": True}
STATELESS = {"enabled": True, "stateless": True}
EXTERNAL = {"domain": "kafka.example.com"}
DEPLOYMENT, NAMED = ("Deployment", "aquifer-stateless"), ("StatefulSet", "aquifer-named")


def brokers(manifests):
    return [pod for pod in pods(manifests) if pod.container["name"] == "broker"]


def advertised(manifests, pod, folder, listener):
    found = config_of(manifests, pod, folder).advertised_listeners
    [address] = (f"{each.host}:{each.port}" for each in found if each.name == listener)
    return address


@pytest.fixture(scope="module")
def stateless():
    return render(broker=STATELESS)


@pytest.mark.parametrize("is_secure", [True, False])
@pytest.mark.parametrize(
    "values",
    [{"broker": STATELESS}, {"broker": BROKERS, "statelessBroker": {"enabled": True}}],
    ids=["alone", "beside disks"],
)
def test_two_addresses_outlive_all_pods(tmp_path, values, is_secure):
    """With two, a client that reads metadata during a rollout still learns one."""
    manifests = render(security={"enabled": is_secure}, privateNetwork=not is_secure, **values)
    before = {advertised(manifests, pod, tmp_path, "CLIENT") for pod in brokers(manifests)}
    surviving = set()
    for pod in brokers(manifests):
        pod.ip = pod.ip.replace("192.0.2", "198.51.100")
        if advertised(manifests, pod, tmp_path, "CLIENT") in before:
            surviving.add(advertised(manifests, pod, tmp_path, "CLIENT"))
            service = pod.workload["serviceName"]
            assert f"{pod.name}.{service}.{DOMAIN}:9092" in surviving
            assert pod.matches(manifests["Service", service]["spec"]["selector"])
            assert not is_secure or f"*.{service}.{DOMAIN}" in certificate_names(manifests)
    assert len(surviving) >= 2


def test_only_free_requests_make_brokers_upload_at_once(stateless, tmp_path):
    store = {"endpoint": "http://minio:9000", "existingSecret": "s3", "freeRequests": True}
    for release, expected in ((stateless, 4), (render(broker=STATELESS, s3=store), 1000)):
        configs = [config_of(release, pod, tmp_path) for pod in brokers(release)]
        assert {config.values["diskless.wal.puts.per.second"] for config in configs} == {expected}


def test_a_named_broker_is_stateless_and_outwaits_dns_caches(stateless, tmp_path):
    pod = pods_of(stateless, "named")[1]
    config = config_of(stateless, pod, tmp_path)
    assert config.values["broker.stateless"]
    assert "node.id" not in config.properties
    assert "volumeClaimTemplates" not in pod.workload
    assert [without_init(each["command"]) for each in pod.spec["initContainers"]] == [
        ["sleep", "60"]
    ]
    budgets = of_kind(stateless, "PodDisruptionBudget")
    assert [name for name in budgets if pod.is_selected(budgets[name]["selector"])] == [NAMED[1]]
    assert not pod.is_selected(stateless[DEPLOYMENT]["spec"]["selector"])


@pytest.mark.parametrize(
    ("own", "counts"),
    [
        ({}, {"stateless": 3, "named": 2}),
        ({"namedReplicas": 0}, {"stateless": 3}),
        ({"config": {"advertised.listeners": "CLIENT://$(POD_IP):9092"}}, {"stateless": 3}),
        (
            {"replicas": 0, "namedReplicas": 4, "config": {"broker.rack": "$(POD_INDEX)"}},
            {"named": 4},
        ),
    ],
)
def test_how_many_brokers_are_named(own, counts):
    names = [
        pod.name.split("-")[1] for pod in brokers(render(broker=STATELESS, statelessBroker=own))
    ]
    assert {name: names.count(name) for name in names} == counts


@pytest.mark.parametrize(
    ("own", "ready", "is_accepted"),
    [
        ({"replicas": 0}, [DEPLOYMENT], False),
        ({"replicas": 0}, [DEPLOYMENT, NAMED], True),
        ({"namedReplicas": 0}, [NAMED], False),
        ({"replicas": 0}, [], True),
    ],
)
def test_an_upgrade_does_not_remove_the_only_ready_brokers(
    stateless, tmp_path, own, ready, is_accepted
):
    running = stateless | {key: stateless[key] | {"status": {"readyReplicas": 1}} for key in ready}
    with installed(running, tmp_path) as options:
        result = helm("template", "aquifer", *options, broker=STATELESS, statelessBroker=own)
    assert (result.returncode == 0) == is_accepted, result.stderr
    assert is_accepted or "only ready brokers" in result.stderr


def test_named_brokers_join_a_stepwise_upgrade_on_the_tag_of_the_others(stateless, tmp_path):
    older = json.loads(re.sub(r"/broker:[\d.]+", "/broker:old", json.dumps(stateless[DEPLOYMENT])))
    with installed({DEPLOYMENT: older}, tmp_path) as options:
        upgraded = render("aquifer", *options, broker=STATELESS, metadata={"imageTag": "next"})
    assert {pod.container["image"].rpartition(":")[2] for pod in brokers(upgraded)} == {"old"}


def test_the_documented_values_give_every_broker_a_service_under_its_advertised_name(tmp_path):
    page = (ROOT / "docs/install/kubernetes.md").read_text()
    section = page.partition("## Clients outside the cluster")[2]
    manifests = render(**yaml.safe_load(section.split("```")[1].removeprefix("yaml")))
    reached = {}
    for (kind, _), each in manifests.items():
        if kind == "Service" and each["spec"].get("type") == "LoadBalancer":
            [host], [port] = each["metadata"]["annotations"].values(), each["spec"]["ports"]
            assert each["spec"]["loadBalancerSourceRanges"] == ["192.0.2.0/24"]
            selected = [pod for pod in pods(manifests) if pod.matches(each["spec"]["selector"])]
            reached[f"{host}:{port['port']}"] = selected
            listeners = config_of(manifests, selected[0], tmp_path).listeners
            target = selected[0].ports[port["targetPort"]]
            assert ("EXTERNAL", target) in {(one.name, one.port) for one in listeners}
    everyone = brokers(manifests)
    assert {pod.name.split("-")[1] for pod in everyone} == {"broker", "named"}
    assert reached == {"aquifer-bootstrap.kafka.example.com:9094": everyone} | {
        advertised(manifests, pod, tmp_path, "EXTERNAL"): [pod] for pod in everyone
    }
    assert "*.kafka.example.com" in certificate_names(manifests)


def test_an_installed_certificate_lacks_the_domain_so_the_listener_gets_its_own(tmp_path):
    with installed(render(broker=BROKERS), tmp_path) as options:
        refused = helm("template", "aquifer", *options, broker=BROKERS, externalClients=EXTERNAL)
        own = EXTERNAL | {"tlsSecret": "public", "port": 443, "type": "ClusterIP"}
        manifests = render("aquifer", *options, broker=BROKERS, externalClients=own)
    assert "externalClients.tlsSecret" in refused.stderr
    pod = brokers(manifests)[0]
    assert advertised(manifests, pod, tmp_path, "EXTERNAL") == f"{pod.name}.kafka.example.com:443"
    config = config_of(manifests, pod, tmp_path)
    assert config.unknown_keys == ()
    secrets = {
        each["name"]: each.get("secret", {}).get("secretName") for each in pod.spec["volumes"]
    }
    mounted = {
        each["mountPath"]: secrets.get(each["name"]) for each in pod.container["volumeMounts"]
    }
    for listener, secret in (("EXTERNAL", "public"), ("CLIENT", "aquifer-tls")):
        for key in ("ssl.keystore.location", "aquifer.ssl.key.location"):
            file = str(config.security.listeners[listener].values[key])
            assert mounted[file.rpartition("/")[0]] == secret


def test_an_upgrade_accepts_the_domain_of_the_install(tmp_path):
    release = render(broker=BROKERS, externalClients=EXTERNAL)
    with installed(release, tmp_path) as options:
        assert render("aquifer", *options, broker=BROKERS, externalClients=EXTERNAL) == release


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"broker": {}}, "broker.enabled=true"),
        ({"security": {"enabled": False}}, "security.enabled=true"),
        ({"broker": STATELESS}, "statelessBroker.replicas=0"),
        ({"statelessBroker": {"enabled": True, "replicas": 0}}, "statelessBroker.namedReplicas"),
        ({"broker": BROKERS | {"config": {"listeners": "A://:1"}}}, "remove listeners"),
        ({"externalClients": {"tlsSecret": "a"}}, "need externalClients.domain"),
        ({"externalClients": {"domain": "https://a.example.com"}}, "domain"),
        (
            {"externalClients": EXTERNAL | {"type": "ClusterIP", "sourceRanges": ["::/0"]}},
            "type=LoadBalancer",
        ),
    ],
)
def test_values_that_cannot_work_are_rejected_with_a_remedy(values, named):
    result = helm(
        "template", "aquifer", **{"broker": BROKERS, "externalClients": EXTERNAL} | values
    )
    assert result.returncode != 0
    assert named in result.stderr


def test_a_returning_broker_waits_for_the_caches_of_both_coredns_and_java(tmp_path):
    manifests = render(broker={"enabled": True})
    config = config_of(manifests, pods_of(manifests, "broker")[0], tmp_path)
    assert config.values["aquifer.advertised.dns.cache.ms"] == 60_000
