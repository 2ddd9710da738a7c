"""A store is reached with TLS unless its address says otherwise or is loopback."""

import socket
import threading

import pytest
from aquifer_core.errors import InvalidConfigurationError, RemoteStorageUnavailableError
from aquifer_storage.adapters.s3.client import S3Client, S3Options
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.app import object_store
from aquifer_storage.settings import StorageSettings


def options(endpoint, **more):
    return S3Options(endpoint=endpoint, bucket="kafka", access_key="a", secret_key="s", **more)


@pytest.mark.parametrize(
    ("endpoint", "is_tls"),
    [
        ("store.example.com:9000", True),
        (" store.example.com/ ", True),
        ("s3.eu-central-1.amazonaws.com", True),
        ("192.0.2.1:9000", True),
        ("localhost.example.com", True),
        ("https://127.0.0.1:9000", True),
        ("http://store.example.com:9000", False),
        ("127.0.0.1:9000", False),
        ("localhost:9000/", False),
        ("[::1]:9000", False),
    ],
)
def test_the_address_decides(endpoint, is_tls):
    assert S3Client(options(endpoint))._base_url.is_https is is_tls


def test_a_ca_without_tls_is_refused():
    with pytest.raises(InvalidConfigurationError, match="ca_file needs TLS"):
        S3Client(options("127.0.0.1:9000", ca_file="/etc/ca.pem"))


def test_settings_of_another_backend_are_refused():
    with pytest.raises(InvalidConfigurationError, match="set AQUIFER_STORAGE_BACKEND=gcs"):
        object_store(StorageSettings(gcs={"bucket": "kafka"}))


async def test_a_store_without_tls_gets_the_remedy():
    def answer():
        with server.accept()[0] as connection:
            connection.recv(65536)
            connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=answer, daemon=True).start()
        store = S3ObjectStore(options(f"127.0.0.1:{server.getsockname()[1]}", secure=True))
        with pytest.raises(RemoteStorageUnavailableError, match="begin its endpoint with http://"):
            await store.check()
        await store.close()
