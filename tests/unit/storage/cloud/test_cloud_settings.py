"""Settings of the Google and Azure back ends that cannot work are refused in one line."""

import sys

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_storage.app import object_store, store_location
from aquifer_storage.settings import StorageSettings

LOCAL = "127.0.0.1:1"
GCS = {"endpoint": f"https://{LOCAL}", "bucket": "kafka", "anonymous": True}
AZURE = {"endpoint": f"https://{LOCAL}/account", "account": "account", "account_key": "a2V5"}
ONLY_STRING = {"endpoint": None, "account": "", "account_key": None}


def settings(backend, **changes):
    group = (GCS if backend == "gcs" else AZURE) | changes
    return StorageSettings(backend=backend, key_prefix="p/", **{backend: group})


@pytest.mark.parametrize(
    ("backend", "changes", "text"),
    [
        ("gcs", {"bucket": ""}, "GCS__BUCKET"),
        ("gcs", {"bucket": "gs://kafka"}, "without gs://"),
        ("gcs", {"endpoint": LOCAL}, "GCS__ENDPOINT is invalid"),
        ("gcs", {"endpoint": f"https://{LOCAL}/storage"}, "GCS__ENDPOINT is invalid"),
        ("gcs", {"endpoint": f"https://{LOCAL}x"}, "GCS__ENDPOINT is invalid"),
        ("gcs", {"endpoint": f"http://{LOCAL}", "ca_file": "ca.pem"}, "needs TLS"),
        ("gcs", {"credentials_file": "key.json"}, "contradicts"),
        (
            "gcs",
            {"endpoint": f"http://{LOCAL}", "anonymous": False, "credentials_file": "key.json"},
            "has no TLS",
        ),
        ("gcs", {"anonymous": False, "credentials_file": "/none/key.json"}, "cannot be read"),
        ("gcs", {"anonymous": False, "credentials_file": __file__}, "line 1: invalid JSON"),
        ("azure", {"account": ""}, "AZURE__ACCOUNT is"),
        ("azure", {"container": "Kafka_logs"}, "AZURE__CONTAINER"),
        ("azure", {"account_key": "hidden!"}, "not Base64"),
        ("azure", {"sas_token": "sig=hidden"}, "contradicts"),
        ("azure", {"endpoint": f"https://{LOCAL}/?sig=hidden"}, "AZURE__ENDPOINT is invalid"),
        ("azure", {"endpoint": f"http://{LOCAL}/account", "account_key": None}, "has no TLS"),
        ("azure", {"connection_string": "AccountKey=hidden"}, "replaces"),
        ("azure", ONLY_STRING | {"connection_string": "hidden"}, "CONNECTION_STRING is invalid"),
    ],
)
def test_refused(backend, changes, text):
    with pytest.raises(InvalidConfigurationError, match=text) as raised:
        object_store(settings(backend, **changes))
    assert "\n" not in raised.value.message
    assert "hidden" not in raised.value.message


@pytest.mark.parametrize(
    ("backend", "module", "library"),
    [("gcs", "gcs", "google.cloud.storage"), ("azure", "azure_blob", "azure.storage.blob")],
)
def test_a_missing_extra_is_named(monkeypatch, backend, module, library):
    monkeypatch.delitem(sys.modules, f"aquifer_storage.adapters.cloud.{module}", raising=False)
    monkeypatch.setitem(sys.modules, library, None)
    with pytest.raises(InvalidConfigurationError, match=rf"pip install '\.\[{backend}\]'"):
        object_store(settings(backend))


def test_locations():
    assert store_location(settings("gcs")) == "gs://kafka/p/"
    assert store_location(settings("azure")) == "az://aquifer/p/"
