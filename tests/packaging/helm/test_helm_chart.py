"""The rendered Helm chart and the Strimzi example. tests/e2e/test_helm_release.py runs the chart's processes."""

import json

import pytest
import typer
import yaml
from aquifer_admin.cli import app
from aquifer_admin.web.settings import parse_hosts
from aquifer_broker.config.properties import load_properties
from aquifer_core import __version__
from aquifer_rpc.process.environment import refuse_unknown_variables
from aquifer_storage.settings import StorageSettings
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
from fixtures.deployment.members import ROOT

BROKERS = {"enabled": True}
ISR_WAIT = "aquifer.shutdown.isr.wait.ms"
OFF = {"enabled": False}
ENDPOINT = {"endpoint": "http://minio:9000"}


def variables(pod):
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in pod.container["env"]}


def first_pod(manifests, component):
    return next(pod for pod in pods(manifests) if pod.container["name"] == component)


def test_lint():
    result = helm("lint", "--strict", broker=BROKERS, statelessBroker={"enabled": True})
    assert result.returncode == 0, result.stdout


def test_the_default_release_has_only_what_apache_kafka_needs():
    images = {pod.container["image"] for pod in pods(render())}
    assert images == {
        f"example.com/aquifer/{name}:{__version__}" for name in ("storage", "metadata", "admin")
    }


def test_nothing_is_reachable_from_outside_by_default():
    assert not [
        each for each in of_kind(render(broker=BROKERS), "Service").values() if "type" in each
    ]


def test_external_services_lead_to_storage_and_metadata_and_no_policy_blocks_them():
    external = {
        "type": "LoadBalancer",
        "sourceRanges": ["192.0.2.0/24"],
        "annotations": {"storage": {"example.com/name": "storage"}},
    }
    manifests = render(
        external=external, broker=BROKERS, coordinator={"networkPolicy": {"enabled": True}}
    )
    services = {
        name: each for name, each in of_kind(manifests, "Service").items() if "type" in each
    }
    assert services.keys() == {"aquifer-external-storage", "aquifer-external-metadata"}
    [policy] = of_kind(manifests, "NetworkPolicy").values()
    for name, port in (("storage", 7100), ("metadata", 7200)):
        service = services[f"aquifer-external-{name}"]
        assert service["loadBalancerSourceRanges"] == external["sourceRanges"]
        assert [each["port"] for each in service["ports"]] == [port]
        selected = [pod for pod in pods(manifests) if pod.matches(service["selector"])]
        assert selected == pods_of(manifests, name)
        assert not any(pod.is_selected(policy["podSelector"]) for pod in selected)
        metadata = manifests["Service", f"aquifer-external-{name}"]["metadata"]
        assert metadata.get("annotations") == external["annotations"].get(name)


def test_the_default_release_is_secure_and_pods_get_only_their_own_token():
    extra = f"dashboard viewer sha256:{'a' * 64}"
    manifests = render(broker=BROKERS, security={"identities": [extra]}, console=OFF)
    properties = manifests["ConfigMap", "aquifer-broker"]["data"]["server.properties"]
    assert "PLAINTEXT" not in properties
    assert "authorizer.class.name=" in properties
    assert "aquifer.auth.identities.file=" in properties
    credentials = secret_data(manifests, "aquifer-credentials")
    for pod in pods(manifests):
        name = pod.container["name"]
        assert (
            name == "broker"
            or f"AQUIFER_{name.upper()}_GRPC__AUTH__IDENTITIES_FILE" in variables(pod)
        )
        keys = {key for key in pod.credentials.values() if not key.startswith("identities")}
        assert keys <= {f"{name}.token", name == "broker" and "users.properties"}
        assert extra in credentials[pod.credentials["identities"]]
    assert len(set(credentials.values())) == len(credentials)
    expected = {
        f"*.aquifer-broker.{DOMAIN}",
        f"aquifer-storage.{DOMAIN}",
        "aquifer-bootstrap.aquifer",
    }
    assert expected <= certificate_names(manifests)


def test_existing_secrets_replace_the_generated_ones():
    manifests = render(
        security={"existingSecret": "a"},
        tls={"existingSecret": "b", "clientAuth": True},
        links={"existingSecret": "c"},
    )
    assert not [key for key in manifests if key[0] == "Secret"]
    pod = first_pod(manifests, "storage")
    assert {each["secret"]["secretName"] for each in pod.spec["volumes"] if "secret" in each} == {
        "a",
        "b",
        "c",
    }
    assert "AQUIFER_STORAGE_GRPC__TLS__CLIENT_CA_FILE" in variables(pod)


def test_the_console_gets_the_viewers_token_and_not_the_services_private_key():
    console = {"allowedHosts": ["aquifer.example.com"], "traceViewer": "https://t/{trace_id}"}
    pod = first_pod(render(broker=BROKERS, console=console | {"tlsSecret": "own"}), "console")
    assert pod.credentials == {"token": "viewer.token"}
    [tls] = (each["secret"] for each in pod.spec["volumes"] if each["name"] == "tls")
    assert [item["key"] for item in tls["items"]] == ["ca.crt"]
    given = variables(pod)
    options = typer.main.get_command(app).commands["console"].params
    assert given.keys() - {"POD_NAME"} <= {each.envvar for each in options}
    hosts = parse_hosts([given["AQUIFER_ADMIN_ALLOW_HOST"]])
    assert {"aquifer.example.com", f"aquifer-console.{DOMAIN}"} <= hosts
    assert given["AQUIFER_ADMIN_TRACE_VIEWER"] == console["traceViewer"]
    assert given["AQUIFER_ADMIN_MANAGER"].count(",") == 1


def test_the_documented_values_for_an_outside_kafka_give_the_console_its_client_file():
    page = (ROOT / "docs/install/kubernetes.md").read_text()
    section = page.partition("## Apache Kafka outside the cluster")[2]
    manifests = render(**yaml.safe_load(section.split("```")[1].removeprefix("yaml")))
    assert ("Service", "aquifer-external-storage") in manifests
    pod = first_pod(manifests, "console")
    folder = variables(pod)["AQUIFER_ADMIN_COMMAND_CONFIG"].rpartition("/")[0]
    [mount] = (each for each in pod.container["volumeMounts"] if each["mountPath"] == folder)
    assert mount["name"] in {each["name"] for each in pod.spec["volumes"]}


def test_an_own_secret_may_lack_the_viewers_token_so_the_console_must_be_asked_for():
    own = {"existingSecret": "a"}
    assert ("Deployment", "aquifer-console") not in render(security=own)
    assert ("Deployment", "aquifer-console") in render(security=own, console={"enabled": True})


def test_each_workload_has_its_own_budget_and_headless_service():
    manifests = render(broker=BROKERS, console=OFF)
    everything = pods(manifests, ["Deployment", "StatefulSet", "Job"])
    for name, workload in of_kind(manifests, "Deployment", "StatefulSet").items():
        selector = workload["selector"]["matchLabels"]
        assert all(pod.matches(selector) == (pod.workload is workload) for pod in everything)
        budget = manifests["PodDisruptionBudget", name]["spec"]
        assert budget == {"maxUnavailable": 1, "selector": workload["selector"]}
        service = manifests["Service", name]["spec"]
        assert (service["clusterIP"], service["selector"]) == ("None", selector)


def test_inline_credentials_appear_only_in_secrets_and_a_change_restarts_their_pods():
    s3 = ENDPOINT | {"accessKey": "hidden-id", "secretKey": "hidden-key"}
    before, after = (render(s3=s3, database={"dsn": f"password=hidden-{n}"}) for n in (1, 2))
    assert "hidden" not in json.dumps(list(before.values()))
    changed = {key for key in before if key[0] != "Secret" and before[key] != after[key]}
    assert changed == {("Deployment", "aquifer-metadata")}


def test_the_secret_of_the_migration_exists_before_its_job():
    manifests = render(database={"dsn": "host=postgres"})
    [job] = pods(manifests, ["Job"])
    name = variables(job)["AQUIFER_METADATA_DATABASE__DSN"]["secretKeyRef"]["name"]
    annotations = manifests["Secret", name]["metadata"]["annotations"]
    assert annotations["helm.sh/hook"] == "pre-install,pre-upgrade"
    assert int(annotations["helm.sh/hook-weight"]) < 0


def test_without_the_job_metadata_migrates_at_startup():
    manifests = render(migration={"enabled": False})
    assert not of_kind(manifests, "Job")
    assert (
        variables(first_pod(manifests, "metadata"))["AQUIFER_METADATA_DATABASE__AUTO_MIGRATE"]
        == "true"
    )


@pytest.mark.parametrize(
    ("value", "text"),
    [(1 << 40, "1099511627776"), (False, "false"), (0, "0"), ('a\\b: "é" #\nc=d',) * 2],
)
def test_settings_arrive_unchanged_and_override_the_defaults(tmp_path, value, text):
    variable = "AQUIFER_STORAGE_LOG__FORMAT"
    manifests = render(
        storage={"env": {variable: value}},
        broker=BROKERS | {"config": {"log.dirs": "/logs", "any.key": value}},
    )
    assert variables(first_pod(manifests, "storage"))[variable] == text
    file = tmp_path / "server.properties"
    file.write_text(manifests["ConfigMap", "aquifer-broker"]["data"][file.name], "utf-8")
    properties = load_properties(file)
    assert (properties["log.dirs"], properties["any.key"]) == ("/logs", text)


def test_a_role_needs_no_keys():
    role = {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/aquifer"}
    s3 = ENDPOINT | {"credentialsProvider": "web_identity"}
    manifests = render(s3=s3, serviceAccount={"annotations": role})
    pod = first_pod(manifests, "storage")
    refuse_unknown_variables(StorageSettings, "AQUIFER_STORAGE_", variables(pod))
    assert variables(pod)["AQUIFER_STORAGE_S3__CREDENTIALS_PROVIDER"] == "web_identity"
    assert not [name for name in variables(pod) if name.endswith("_KEY")]
    account = manifests["ServiceAccount", pod.spec["serviceAccountName"]]
    assert account["metadata"]["annotations"] == role


def test_a_region_is_set_only_on_request():
    """It would override the region in the endpoint and in AWS_REGION."""
    s3 = ENDPOINT | {"existingSecret": "s3"}
    name = "AQUIFER_STORAGE_S3__REGION"
    assert name not in variables(first_pod(render(s3=s3), "storage"))
    assert variables(first_pod(render(s3=s3 | {"region": "r"}), "storage"))[name] == "r"


@pytest.mark.parametrize(
    ("store", "values", "expected"),
    [
        (
            "gcs",
            {"bucket": "b", "existingSecret": "key"},
            {"GCS__BUCKET": "b", "GCS__CREDENTIALS_FILE": "/etc/aquifer/gcs/credentials.json"},
        ),
        (
            "azure",
            {"account": "a", "existingSecret": "key", "secretKey": "sas-token"},
            {
                "AZURE__ACCOUNT": "a",
                "AZURE__CONTAINER": "aquifer",
                "AZURE__SAS_TOKEN": {"secretKeyRef": {"name": "key", "key": "sas-token"}},
            },
        ),
    ],
)
def test_another_store_replaces_s3(store, values, expected):
    pod = first_pod(render(s3={}, **{store: values}), "storage")
    refuse_unknown_variables(StorageSettings, "AQUIFER_STORAGE_", variables(pod))
    given = {name.removeprefix("AQUIFER_STORAGE_"): each for name, each in variables(pod).items()}
    assert given["BACKEND"] == store
    assert {name: given[name] for name in given if name.startswith(("S3", "GCS", "AZ"))} == expected
    mounted = {each["mountPath"] for each in pod.container["volumeMounts"]}
    assert ("/etc/aquifer/gcs" in mounted) == (store == "gcs")


def test_old_pods_serve_until_clients_know_the_new_ones():
    manifests = render(metadata={"minReadySeconds": 100})
    for name, seconds in (("storage", 70), ("metadata", 100)):
        pod = first_pod(manifests, name)
        assert pod.workload["minReadySeconds"] == seconds
        assert pod.container["lifecycle"]["preStop"]["exec"]["command"] == ["sleep", str(seconds)]
        assert pod.spec["terminationGracePeriodSeconds"] == seconds + 60


@pytest.mark.parametrize(("kubernetes", "delay"), [("v1.33.4-eks-1", 20), ("v1.34.3-gke.1", None)])
def test_the_probe_pauses_a_rollout_where_the_controller_does_not(kubernetes, delay):
    manifests = render(broker=BROKERS | {"minReadySeconds": 20}, kubernetes=kubernetes)
    pod = first_pod(manifests, "broker")
    assert pod.container["readinessProbe"].get("initialDelaySeconds") == delay
    assert pod.workload["minReadySeconds"] == 20


@pytest.mark.parametrize(
    ("config", "wait_ms", "grace_s"),
    [({}, 480_000, 570), ({ISR_WAIT: 86_400_001}, 86_400_001, 86_491), ({ISR_WAIT: 0}, 0, 90)],
)
def test_the_grace_period_covers_a_brokers_wait_for_the_isrs(tmp_path, config, wait_ms, grace_s):
    manifests = render(broker=BROKERS | {"config": config}, statelessBroker={"enabled": True})
    broker, stateless = (pods_of(manifests, each)[0] for each in ("broker", "stateless"))
    assert config_of(manifests, broker, tmp_path).values[ISR_WAIT] == wait_ms
    assert broker.spec["terminationGracePeriodSeconds"] == grace_s
    assert stateless.spec["terminationGracePeriodSeconds"] == 90


def test_pod_options_reach_the_pod():
    spec = {
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"operator": "Exists"}],
        "affinity": {"nodeAffinity": {}},
        "topologySpreadConstraints": [{"maxSkew": 2}],
        "priorityClassName": "high",
    }
    volume, mount = {"name": "ca", "emptyDir": {}}, {"name": "ca", "mountPath": "/ca"}
    sources = [{"secretRef": {"name": "more"}}]
    shared = {"imageTag": "next", "volumes": [volume], "volumeMounts": [mount], "envFrom": sources}
    manifests = render(
        metadata=spec | shared | {"podLabels": {"a": "b"}, "podAnnotations": {"c": "d"}}
    )
    service = first_pod(manifests, "metadata")
    assert spec.items() <= service.spec.items()
    assert service.workload["template"]["metadata"]["annotations"]["c"] == "d"
    for pod in (service, *pods(manifests, ["Job"])):
        assert pod.matches({"a": "b"})
        assert pod.container["image"].endswith(":next")
        assert pod.container["envFrom"] == sources
        assert (pod.spec["volumes"][-1], pod.container["volumeMounts"][-1]) == (volume, mount)


def test_the_longest_release_names_stay_valid_and_distinct():
    values = {"broker": BROKERS, "statelessBroker": {"enabled": True}}
    one, other = (render("a" * 52 + last, **values) for last in "bc")
    assert not one.keys() & other.keys()
    assert max(len(name) for _, name in one) <= 52


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"image": {}}, "image.repository"),
        ({"database": {}}, "database.dsn"),
        ({"database": {"dsn": "a", "existingSecret": "b"}}, "exactly one"),
        ({"s3": ENDPOINT}, "s3.existingSecret"),
        ({"s3": ENDPOINT | {"accessKey": "a"}}, "s3.secretKey"),
        ({"s3": {"existingSecret": "a"}}, "s3.endpoint"),
        (
            {
                "s3": {
                    "endpoint": "https://s3.eu-west-1.amazonaws.com",
                    "existingSecret": "a",
                    "freeRequests": True,
                }
            },
            "s3.freeRequests",
        ),
        ({"gcs": {"bucket": "b"}}, "exactly one of s3.endpoint"),
        ({"azure": {"existingSecret": "a"}}, "azure.existingSecret"),
        ({"security": {"enabled": False}, "tls": {"existingSecret": "a"}}, "security.enabled"),
        ({"security": {"identities": ["a admin cert:a"]}}, "identities"),
        ({"security": {"identities": ["a viewer cert:a"]}}, "tls.clientAuth"),
        ({"security": {"identities": ["a viewer cert:CN=a"]}}, "not match pattern"),
        ({"security": {"identities": ["a viewer cert:*.*.a"]}}, "not match pattern"),
        ({"tls": {"clientAuth": True}}, "tls.existingSecret"),
        ({"external": {"type": "NodePort"}, "security": OFF}, "security.enabled"),
        ({"external": {"type": "NodePort", "sourceRanges": ["192.0.2.0/24"]}}, "sourceRanges"),
        ({"brokers": BROKERS}, "brokers"),
        ({"storage": {"replicaCount": 3}}, "replicaCount"),
        ({"storage": {"persistence": {}}}, "persistence"),
        ({"console": {"replicas": 2}}, "replicas"),
        ({"console": {"allowedHosts": ["https://a"]}}, "allowedHosts"),
        ({"broker": {"replicas": 0}}, "replicas"),
        ({"broker": {"config": {"node.id": 1}}}, "node.id"),
        ({"broker": {"config": {"log.roll.ms": 2**63 - 1}}}, "log.roll.ms"),
    ],
)
def test_invalid_values_are_rejected_by_name(values, named):
    result = helm("template", "aquifer", **values)
    assert result.returncode != 0
    assert named in result.stderr


def test_the_strimzi_example_has_the_tested_plugin_settings_and_the_charts_addresses():
    kafka, *_ = yaml.safe_load_all((ROOT / "deploy/strimzi/kafka.yaml").read_text())
    tested = load_properties(ROOT / "deploy/kafka/server.properties")
    expected = {key: tested[key] for key in tested if key.startswith(("remote.", "rsm.", "rlmm."))}
    services = of_kind(render(), "Service")
    for prefix, name in (("rsm", "storage"), ("rlmm", "metadata")):
        [port] = services[f"aquifer-{name}"]["ports"]
        expected[f"{prefix}.config.aquifer.{name}.endpoints"] = (
            f"aquifer-{name}.{DOMAIN}:{port['port']}"
        )
    assert expected.items() <= kafka["spec"]["kafka"]["config"].items()


def test_the_databases_password_is_a_file_of_the_service_and_its_migration():
    own = {"volumes": [{"name": "ca", "emptyDir": {}}]}
    database = {"dsn": "host=db", "passwordSecret": "rotating", "durable": True}
    manifests = render(database=database, metadata=own)
    service, migration = first_pod(manifests, "metadata"), *pods(manifests, ["Job"])
    for pod in (service, migration):
        folder = variables(pod)["AQUIFER_METADATA_DATABASE__PASSWORD_FILE"].removesuffix(
            "/password"
        )
        [mount] = (each for each in pod.container["volumeMounts"] if each["mountPath"] == folder)
        volumes = {each["name"]: each for each in pod.spec["volumes"]}
        assert volumes[mount["name"]]["secret"]["secretName"] == "rotating"
        assert "ca" in volumes
    assert variables(service)["AQUIFER_METADATA_DATABASE__DURABLE"] == "true"
