"""Every value of the chart, and every choice that its schema lists, is in a release whose processes start."""

import json

import pytest
import yaml
from aquifer_standalone.kafka.cluster import KafkaCluster, KafkaSettings
from fixtures.deployment.helm import CHART, DOMAIN, LocalKubelet, Pod, secret_data
from fixtures.deployment.members import ROOT
from fixtures.deployment.started_chart import (
    ACCESS_KEY,
    DSN,
    OUTSIDE,
    SECRET_KEY,
    SOURCE,
    started_chart,
)

DEFAULTS = yaml.safe_load((CHART / "values.yaml").read_text())
SCHEMA = json.loads((CHART / "values.schema.json").read_text())

_S3 = "http://minio:9000"
_RESOURCES = {"resources": {"requests": {"cpu": "2", "memory": "3Gi"}}}
_ROLLOUT = {"maxUnavailable": 0, "minReadySeconds": 5, "terminationGracePeriodSeconds": 120}
_PODS = _RESOURCES | _ROLLOUT | {"replicas": 1}
_VOLUME = {"persistence": {"size": "1Gi", "storageClass": "fast"}}
_NETWORKS = {"sourceRanges": ["192.0.2.0/24"]}
_NOTE = {"example.com/note": "text"}
_NO_CONSOLE = {"console": {"enabled": False}}
_AZURE = {"account": "account", "container": "kafka", "existingSecret": "azure"}

RELEASES = {
    "own certificate, OAuth and zones": {
        "image": {
            "repository": "example.com/own",
            "tag": "1",
            "pullPolicy": "Always",
            "pullSecrets": [{"name": "registry"}],
        },
        "database": {
            "existingSecret": "postgres",
            "secretKey": "uri",
            "passwordSecret": "rotating",
            "durable": True,
        },
        "s3": {
            "endpoint": _S3,
            "bucket": "kafka",
            "region": "us-east-1",
            "existingSecret": "s3",
            "freeRequests": True,
        },
        "zones": {"names": ["eu-west-1a"], "storageReplicas": 2, "source": "node"},
        "security": {
            "identities": ["dashboard viewer cert:dashboard-*.example.com"],
            "oauth": {
                "jwksUrl": f"https://{OUTSIDE}/certs",
                "issuer": f"https://{OUTSIDE}",
                "audience": ["kafka", "events"],
                "userClaim": "azp",
                "caSecret": "provider",
            },
        },
        "tls": {"existingSecret": "certificate", "clientAuth": True, "serverName": "services"},
        "external": {"type": "NodePort"},
        "externalClients": {
            "domain": "kafka.test",
            "port": 9443,
            "type": "ClusterIP",
            "tlsSecret": "public",
        },
        "otlpEndpoint": "http://collector.test:4317",
        "clusterDomain": "cluster.internal",
        "serviceAccount": {"annotations": _NOTE},
        "podSecurityContext": {
            "runAsNonRoot": False,
            "fsGroup": 2000,
            "fsGroupChangePolicy": "Always",
            "seccompProfile": {"type": "Unconfined"},
        },
        "migration": {"enabled": False},
        "storage": _PODS,
        "metadata": _PODS,
        "manager": _PODS | _VOLUME,
        "coordinator": _PODS | {"networkPolicy": {"enabled": True, "from": [{"podSelector": {}}]}},
        "broker": _PODS | _VOLUME | {"enabled": True, "config": {"num.partitions": 3}},
        "statelessBroker": {
            "enabled": True,
            "replicas": 0,
            "namedReplicas": 1,
            "workers": 2,
            "minReadySeconds": 5,
            "scratch": {"medium": "Memory"},
        },
        "console": _RESOURCES
        | {
            "tlsSecret": "console",
            "allowedHosts": ["console.example.com"],
            "traceViewer": "http://jaeger.test:16686/trace/{trace_id}",
        },
    },
    "own tokens and a PKCS12 store": {
        "image": {"repository": "example.com/own", "pullPolicy": "Never"},
        "database": {"dsn": DSN},
        "s3": {"endpoint": _S3, "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY},
        "zones": {"names": ["a"], "source": "pod"},
        "security": {"existingSecret": "tokens"},
        "links": {"existingSecret": "logins"},
        "external": _NETWORKS
        | {"type": "LoadBalancer", "annotations": {"storage": _NOTE, "metadata": _NOTE}},
        "externalClients": _NETWORKS
        | {
            "domain": "kafka.test",
            "annotations": _NOTE,
            "tlsSecret": "public",
            "tlsFormat": "PKCS12",
        },
        "broker": {"enabled": True, "stateless": True},
        "statelessBroker": {"replicas": 0, "scratch": {"medium": ""}},
        "console": {"enabled": True},
    },
    "read replica": {
        "broker": {"enabled": True, "stateless": True},
        "statelessBroker": {"namedReplicas": 0, "workers": 2},
        "readReplica": {
            "of": "auto",
            "topics": r"orders\..*",
            "metadata": f"aquifer-metadata.{DOMAIN}:7200",
            "storage": f"aquifer-storage.{DOMAIN}:7100",
            "manager": f"aquifer-manager-0.aquifer-manager.{DOMAIN}:7300",
            "existingSecret": "source",
            "serverName": "localhost",
            "clientAuth": True,
        },
        **_NO_CONSOLE,
    },
    "Google": {
        "gcs": {"bucket": "kafka", "endpoint": f"https://{OUTSIDE}", "existingSecret": "google"},
        **_NO_CONSOLE,
    },
    "Azure with a key": {
        "azure": _AZURE | {"endpoint": f"https://{OUTSIDE}/account"},
        "manager": {"forReplicas": True},
        **_NO_CONSOLE,
    },
    "Azure with a SAS token": {"azure": _AZURE | {"secretKey": "sas-token"}, **_NO_CONSOLE},
    **{
        f"S3 with {provider} credentials": {
            "s3": {"endpoint": _S3, "credentialsProvider": provider},
            "security": {"enabled": False},
            "privateNetwork": True,
            **_NO_CONSOLE,
        }
        for provider in ("environment", "web_identity", "container", "instance")
    },
}


def leaves(values, path=()):
    """Pairs of a path and a value. An empty map is a value too."""
    if not (isinstance(values, dict) and values):
        return [(path, values)]
    return [leaf for key, value in values.items() for leaf in leaves(value, (*path, key))]


def choices(schema, path=()):
    found = [(path, choice) for choice in schema.get("enum", ())]
    for key, member in schema.get("properties", {}).items():
        found += choices(member, (*path, key))
    return found


def test_every_value_and_choice_is_in_a_release():
    """If this fails, add the new value to one of `RELEASES`."""
    used = [leaf for values in (*RELEASES.values(), SOURCE) for leaf in leaves(values)]
    defaults = leaves(DEFAULTS)
    changed = [path for path, value in used if (path, value) not in defaults]
    assert not [path for path, _ in defaults if path not in {own[: len(path)] for own in changed}]
    assert not [choice for choice in choices(SCHEMA) if choice not in used + defaults]


@pytest.mark.wide
@pytest.mark.parametrize("name", RELEASES)
async def test_a_release_starts(site, name):
    async with started_chart(site, RELEASES[name]):
        pass


@pytest.mark.wide
@pytest.mark.parametrize("name", ["services", "replica"])
async def test_helm_test_passes_where_no_record_can_be_written(site, name):
    """tests/containers runs it with brokers."""
    [replica] = (values for values in RELEASES.values() if "readReplica" in values)
    values = replica if name == "replica" else {}
    async with started_chart(site, values) as (manifests, network):
        [hook] = (each for (kind, _), each in manifests.items() if kind == "Pod")
        secrets = {key: each for key, each in manifests.items() if key[0] == "Secret"}
        pod = Pod("test", 0, {"template": hook}, "")
        network.listen(pod.name, 7900)  # It has the console's variables.
        await site.run(LocalKubelet(secrets, network, site.folder).process(pod))


@pytest.mark.wide
async def test_apache_kafka_starts_with_the_strimzi_example(site, kafka_installation, kafka_plugin):
    example, *_ = yaml.safe_load_all((ROOT / "deploy/strimzi/kafka.yaml").read_text())
    async with started_chart(site, _NO_CONSOLE) as (manifests, network):
        secrets = secret_data(manifests, "aquifer-tls") | secret_data(
            manifests, "aquifer-credentials"
        )
        for name in ("ca.crt", "broker.token"):
            site.write("kafka", f"/mnt/aquifer/{name}", secrets[name])
        site.write("kafka", "/opt/aquifer/aquifer-kafka-plugin.jar", kafka_plugin.read_bytes())
        root = site.root("kafka")
        properties = {
            key: f"{root}{value}" if str(value).startswith("/") else network.translate(str(value))
            for key, value in example["spec"]["kafka"]["config"].items()
        }
        settings = KafkaSettings(installation=kafka_installation, properties=properties)
        async with site.started(*KafkaCluster(settings, root).specs()):
            pass
