"""The chart's values for OAuth and PKCS12, as the brokers read them."""

import ssl

import pytest
from aquifer_broker.protocol.listener.tls import ListenerTls
from fixtures.clients.key_stores import PASSWORD, key_store
from fixtures.deployment.helm import config_of, helm, pods, render
from fixtures.tls_authority import Authority

BROKERS = {"enabled": True}
EXTERNAL = {"domain": "kafka.example.com"}
OAUTH = {
    "jwksUrl": "https://login.example.com/keys?tenant=a",
    "issuer": "https://login.example.com",
    "audience": ["kafka", "api://kafka"],
}


def brokers(manifests):
    return [pod for pod in pods(manifests) if pod.container["name"] == "broker"]


def secret_at(pod, file):
    folder = file.rpartition("/")[0]
    [name] = (each["name"] for each in pod.container["volumeMounts"] if each["mountPath"] == folder)
    [volume] = (each for each in pod.spec["volumes"] if each["name"] == name)
    return volume["secret"]["secretName"]


def test_every_kind_of_broker_takes_tokens_from_clients_only(tmp_path):
    manifests = render(
        broker=BROKERS,
        statelessBroker={"enabled": True, "replicas": 0, "namedReplicas": 1},
        externalClients=EXTERNAL,
        security={"oauth": OAUTH | {"userClaim": "client_id", "caSecret": "company-ca"}},
    )
    for pod in brokers(manifests):
        config = config_of(manifests, pod, tmp_path)
        assert config.unknown_keys == ()
        assert config.security.mechanism == "SCRAM-SHA-512"
        assert config.security.listeners["REPLICATION"].oauth is None
        for name in ("CLIENT", "EXTERNAL"):
            oauth = config.security.listeners[name].oauth
            assert [oauth.keys.url, oauth.issuer, list(oauth.audience)] == list(OAUTH.values())
            assert oauth.subject_claim == "client_id"
            assert secret_at(pod, dict(oauth.keys.trust)["ssl.truststore.location"]) == "company-ca"


def test_the_external_listener_presents_a_pkcs12_store(tmp_path):
    own = EXTERNAL | {"tlsSecret": "public", "tlsFormat": "PKCS12"}
    manifests = render(broker=BROKERS, externalClients=own)
    pod = brokers(manifests)[0]
    values = dict(config_of(manifests, pod, tmp_path).security.listeners["EXTERNAL"].values)
    authority = Authority()
    pair = authority.issue()
    for key, name, content in (
        ("ssl.keystore.location", "keystore.p12", key_store(pair)),
        ("aquifer.ssl.keystore.password.file", "password", PASSWORD.encode()),
    ):
        assert secret_at(pod, values[key]) == "public"
        assert values[key].endswith(f"/{name}")
        values[key] = tmp_path / name
        values[key].write_bytes(content)
    values["ssl.truststore.location"] = None
    presented = ListenerTls(values.get).certificate
    assert presented == ssl.PEM_cert_to_DER_cert(pair.certificate.decode())


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"security": {"oauth": OAUTH | {"issuer": ""}}}, "security.oauth.issuer"),
        ({"security": {"oauth": OAUTH | {"audience": []}}}, "security.oauth.audience"),
        ({"security": {"oauth": {"caSecret": "company-ca"}}}, "security.oauth.jwksUrl"),
        ({"security": {"oauth": OAUTH, "enabled": False}}, "security.enabled=true"),
        ({"security": {"oauth": OAUTH}, "broker": {}}, "broker.enabled=true"),
        ({"externalClients": EXTERNAL | {"tlsFormat": "PKCS12"}}, "externalClients.tlsSecret"),
    ],
)
def test_values_that_would_have_no_effect_are_refused(values, named):
    assert named in helm("template", "aquifer", **{"broker": BROKERS} | values).stderr
