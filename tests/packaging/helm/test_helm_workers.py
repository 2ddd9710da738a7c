"""Pods with several stateless brokers in the rendered Helm chart."""

import pytest
from aquifer_broker.unit.addresses import worker_configs
from fixtures.deployment.helm import config_of, helm, pods, pods_of, render

STATELESS = {"enabled": True, "stateless": True}
EXTERNAL = {"domain": "kafka.example.com", "port": 443}
PORT_NAMES = {"CLIENT": "kafka", "REPLICATION": "replication", "EXTERNAL": "external"}


def suffix(worker):
    return f"-{worker}" if worker else ""


@pytest.mark.parametrize("workers", [2, 64])
def test_every_port_of_every_worker_is_declared_and_advertised(tmp_path, workers):
    manifests = render(broker=STATELESS, statelessBroker={"workers": workers})
    service = manifests["Service", "aquifer-broker"]["spec"]["ports"]
    assert len(service) == len({port["name"] for port in service})
    assert len(service) == len({port["port"] for port in service})
    for pod in (pods_of(manifests, "stateless")[0], pods_of(manifests, "named")[0]):
        used = {}
        for worker, config in enumerate(worker_configs(config_of(manifests, pod, tmp_path))):
            for own, advertised in zip(config.listeners, config.advertised_listeners, strict=True):
                assert own.port == advertised.port
                used[PORT_NAMES[own.name] + suffix(worker)] = own.port
            port = config.values["aquifer.broker.log.service.listener"].rpartition(":")[2]
            assert config.values["aquifer.broker.log.service.advertised"].endswith(f":{port}")
            used["grpc" + suffix(worker)] = int(port)
        assert used | {"readiness": 7499} == pod.ports
        assert 7499 not in used.values()
        assert len(used) == 3 * workers
        assert {*used.values()} <= {port["port"] for port in service}


def test_outside_clients_reach_each_worker_and_brokers_with_disks_stay_as_they_are(tmp_path):
    def rendered(workers):
        own = {"enabled": True, "replicas": 0, "namedReplicas": 1, "workers": workers}
        return render(broker={"enabled": True}, statelessBroker=own, externalClients=EXTERNAL)

    manifests, single = rendered(3), rendered(1)
    for kind in ("StatefulSet", "ConfigMap"):
        assert manifests[kind, "aquifer-broker"] == single[kind, "aquifer-broker"]
    [bootstrap] = manifests["Service", "aquifer-external-bootstrap"]["spec"]["ports"]
    for pod in (pod for pod in pods(manifests) if pod.container["name"] == "broker"):
        ports = manifests["Service", pod.name]["spec"]["ports"]
        configs = worker_configs(config_of(manifests, pod, tmp_path))
        assert len(configs) == (3 if "named" in pod.name else 1)
        assert ports[0] == bootstrap
        for port, config in zip(ports, configs, strict=True):
            assert str(config.listeners[-1]) == f"EXTERNAL://:{pod.ports[port['targetPort']]}"
            advertised = f"EXTERNAL://{pod.name}.kafka.example.com:{port['port']}"
            assert str(config.advertised_listeners[-1]) == advertised


@pytest.mark.parametrize(
    ("broker", "own", "expected"),
    [
        ({}, {}, {"requests": {"cpu": "3", "memory": "6Gi"}}),
        (
            {"resources": {"requests": {"cpu": 0.1}, "limits": {"cpu": "500m", "memory": 2**31}}},
            {},
            {
                "requests": {"cpu": "0.3", "memory": "6Gi"},
                "limits": {"cpu": "1500m", "memory": str(3 * 2**31)},
            },
        ),
        ({}, {"resources": {"requests": {"cpu": "2"}}}, {"requests": {"cpu": "2"}}),
    ],
)
def test_a_pod_gets_the_resources_of_a_broker_for_each_worker(broker, own, expected):
    manifests = render(broker=STATELESS | broker, statelessBroker={"workers": 3} | own)
    for workload in ("stateless", "named"):
        assert pods_of(manifests, workload)[0].container["resources"] == expected


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"statelessBroker": {"workers": 0}}, "workers"),
        ({"statelessBroker": {"workers": 65}}, "workers"),
        ({"broker": {"enabled": True}}, "brokers with disks have no workers"),
        (
            {"statelessBroker": {"config": {"aquifer.broker.workers": 2}}},
            "set the value statelessBroker.workers",
        ),
        (
            {"broker": STATELESS | {"config": {"advertised.listeners": "REPLICATION://a:9091"}}},
            "starts at port 9191",
        ),
        (
            {
                "statelessBroker": {"workers": 2, "replicas": 0},
                "externalClients": EXTERNAL | {"port": 65535},
            },
            "65534 or lower",
        ),
    ],
)
def test_workers_that_cannot_work_are_rejected_with_a_remedy(values, named):
    given = {"broker": STATELESS, "statelessBroker": {"workers": 2}} | values
    result = helm("template", "aquifer", **given)
    assert result.returncode != 0
    assert named in result.stderr
