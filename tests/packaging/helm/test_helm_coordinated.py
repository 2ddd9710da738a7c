"""The coordinator and the stateless brokers in the rendered Helm chart."""

import pytest
from aquifer_broker.config.suite_tls import client_tls
from aquifer_coordinator.settings import ENV_PREFIX, CoordinatorSettings
from aquifer_rpc.process.environment import refuse_unknown_variables
from fixtures.deployment.helm import (
    DOMAIN,
    certificate_names,
    config_of,
    helm,
    of_kind,
    pods,
    pods_of,
    render,
    secret_data,
)

BROKERS = {"enabled": True}
STATELESS = {"enabled": True, "stateless": True}


@pytest.fixture(scope="module")
def both_kinds():
    policy = {"enabled": True, "from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}
    return render(
        broker=BROKERS, statelessBroker={"enabled": True}, coordinator={"networkPolicy": policy}
    )


def test_each_coordinator_advertises_its_pod_and_brokers_expect_a_name_in_the_certificate(
    both_kinds, tmp_path
):
    first, standby = pods_of(both_kinds, "coordinator")
    for pod in (first, standby):
        variables = pod.variables(both_kinds)
        refuse_unknown_variables(CoordinatorSettings, ENV_PREFIX, variables)
        assert variables["AQUIFER_COORDINATOR_ADVERTISED"] == f"{pod.ip}:{pod.ports['grpc']}"
    for workload in ("broker", "stateless"):
        config = config_of(both_kinds, pods_of(both_kinds, workload)[0], tmp_path)
        assert client_tls(config.values).server_name in certificate_names(both_kinds)


def test_only_the_services_that_the_coordinator_calls_know_its_token(both_kinds):
    credentials = secret_data(both_kinds, "aquifer-credentials")
    knowing = {
        pod.container["name"]
        for pod in pods(both_kinds)
        if "identities" in pod.credentials
        and " coordinator sha256:" in credentials[pod.credentials["identities"]]
    }
    assert knowing == {"storage", "metadata"}


def test_the_network_policy_admits_brokers_and_the_given_peers(both_kinds):
    policy = both_kinds["NetworkPolicy", "aquifer-coordinator"]["spec"]
    [rule] = policy["ingress"]
    brokers, console, given = rule["from"]

    def selected(selector):
        return {pod.name.split("-")[1] for pod in pods(both_kinds) if pod.is_selected(selector)}

    assert selected(policy["podSelector"]) == {"coordinator"}
    assert selected(brokers["podSelector"]) == {"broker", "stateless"}
    assert selected(console["podSelector"]) == {"console"}
    assert (rule["ports"], given) == ([{"port": 7800}], {"ipBlock": {"cidr": "192.0.2.0/24"}})


def test_both_kinds_of_brokers_share_services_but_no_budget(both_kinds):
    """Kubernetes refuses to evict a pod that two budgets select."""
    budgets, services = (of_kind(both_kinds, each) for each in ("PodDisruptionBudget", "Service"))
    for workload in ("broker", "stateless"):
        pod = pods_of(both_kinds, workload)[0]
        own = [name for name, each in budgets.items() if pod.is_selected(each["selector"])]
        assert own == [f"aquifer-{workload}"]
        shared = {name for name, each in services.items() if pod.matches(each["selector"])}
        assert shared == {"aquifer-broker", "aquifer-bootstrap"}
        for spread in pod.spec["topologySpreadConstraints"]:
            assert spread["labelSelector"] == budgets[own[0]]["selector"]


@pytest.mark.parametrize(
    ("ip", "label", "literal"),
    [("10.1.2.3", "10-1-2-3", "10.1.2.3"), ("fd00::", "fd00--0", "[fd00::]")],
)
def test_a_stateless_broker_advertises_a_name_that_the_certificate_covers(
    both_kinds, tmp_path, ip, label, literal
):
    pod = pods_of(both_kinds, "stateless")[0]
    pod.ip, pod.zone = ip, "zone-a"
    config = config_of(both_kinds, pod, tmp_path)
    service = f"aquifer-broker.{DOMAIN}"
    assert {each.host for each in config.advertised_listeners} == {f"{label}.{service}"}
    assert f"*.{service}" in certificate_names(both_kinds)
    assert config.values["aquifer.broker.log.service.advertised"] == f"{literal}:7400"
    assert (config.rack, config.unknown_keys) == ("zone-a", ())


def test_stateless_brokers_replace_those_with_volumes(tmp_path):
    """DL-66: no broker has a volume or an id."""
    manifests = render(
        broker=STATELESS | {"replicas": 5},
        statelessBroker={"scratch": {"medium": "Memory"}},
        security={"enabled": False},
        privateNetwork=True,
    )
    assert set(of_kind(manifests, "StatefulSet")) == {"aquifer-manager", "aquifer-named"}
    assert "volumeClaimTemplates" not in manifests["StatefulSet", "aquifer-named"]["spec"]
    brokers = pods_of(manifests, "stateless")
    assert len(brokers) == 5
    pod, config = brokers[0], config_of(manifests, brokers[0], tmp_path)
    assert {each.host for each in config.advertised_listeners} == {pod.ip}
    assert config.values["broker.stateless"]
    assert "node.id" not in config.properties
    assert not config.rack
    [log_dir], mounts = config.log_dirs, pod.container["volumeMounts"]
    [name] = (each["name"] for each in mounts if log_dir.is_relative_to(each["mountPath"]))
    assert {"name": name, "emptyDir": {"medium": "Memory"}} in pod.spec["volumes"]


def test_stateless_brokers_inherit_what_they_do_not_set(tmp_path):
    shared = {"num.partitions": 7, "delete.topic.enable": True, "broker.rack": "r-$(POD_ZONE)"}
    own = {"delete.topic.enable": False, "advertised.listeners": "CLIENT://$(POD_IP):9092"}
    manifests = render(
        broker=BROKERS | {"imageTag": "next", "nodeSelector": {"disk": "ssd"}, "config": shared},
        statelessBroker={"enabled": True, "nodeSelector": {"spot": "yes"}, "config": own},
    )
    stateful, stateless = (pods_of(manifests, each)[0] for each in ("broker", "stateless"))
    assert stateless.container["image"] == stateful.container["image"]
    assert stateless.spec["nodeSelector"] == {"spot": "yes"}
    stateful.zone = stateless.zone = "a"
    one, other = (config_of(manifests, pod, tmp_path) for pod in (stateful, stateless))
    assert (one.num_partitions, one.rack, one.delete_topics_allowed) == (7, "r-a", True)
    assert (other.num_partitions, other.rack, other.delete_topics_allowed) == (7, "r-a", False)
    assert other.advertised_listeners[0].host == stateless.ip


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"broker": {"stateless": True}}, "broker.enabled=true"),
        ({"broker": STATELESS, "coordinator": {"enabled": False}}, "coordinator.enabled=true"),
        ({"broker": {"config": {"broker.stateless": True}}}, "statelessBroker.enabled"),
        ({"statelessBroker": {"config": {"node.id": 1}}}, "statelessBroker.config"),
        ({"statelessBroker": {"persistence": {}}}, "persistence"),
        ({"coordinator": {"networkPolicy": {"from": [{}]}}}, "networkPolicy.enabled"),
        (
            {"broker": STATELESS | {"config": {"advertised.listeners": "A://$(POD_INDEX):1"}}},
            "$(POD_IP)",
        ),
        (
            {
                "broker": BROKERS | {"config": {"advertised.listeners": "A://$(POD_NAME):1"}},
                "statelessBroker": {"enabled": True},
            },
            "statelessBroker.config too",
        ),
    ],
)
def test_values_that_cannot_work_are_rejected_with_a_remedy(values, named):
    result = helm("template", "aquifer", **values)
    assert result.returncode != 0
    assert named in result.stderr


@pytest.mark.parametrize(("replicas", "extra_pods"), [(1, 1), (4, 0)])
def test_a_rollout_adds_a_coordinator_only_to_a_single_one(replicas, extra_pods):
    """A third coordinator gives new partitions further shards, which never go away."""
    objects = render(broker=BROKERS, coordinator={"replicas": replicas})

    spec = of_kind(objects, "Deployment")["aquifer-coordinator"]
    assert spec["replicas"] == replicas
    assert spec["strategy"]["rollingUpdate"] == {
        "maxSurge": extra_pods,
        "maxUnavailable": 1 - extra_pods,
    }
