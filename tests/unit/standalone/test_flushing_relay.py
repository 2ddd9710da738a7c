"""The relay in front of the standalone store acknowledges only what a power failure would leave."""

import http.client
import socket
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from aquifer_standalone.ports import hold_ports
from aquifer_standalone.servers.flushing_relay import Folder, serve
from aquifer_standalone.servers.s3 import PORT_COUNT, EmbeddedS3
from fixtures.faults.power_cut import PowerCut


@pytest.fixture
def store(tmp_path):
    """The folder of a server that appends to files without flushing, and a connection through the relay."""
    root = tmp_path / "store"
    root.mkdir()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_PUT(self):
            file = root / self.path[1:]
            file.parent.mkdir(exist_ok=True)
            with file.open("ab") as opened:
                opened.write(self.rfile.read(int(self.headers["Content-Length"])))
            self.answer(b"")

        def do_GET(self):
            self.answer((root / self.path[1:]).read_bytes())

        def do_DELETE(self):
            (root / self.path[1:]).unlink()
            self.answer(b"")

        def answer(self, body):
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with (
        ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        relay = threading.Thread(
            target=serve, args=(listener, server.server_port, Folder(root)), daemon=True
        )
        relay.start()
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with closing(http.client.HTTPConnection(*listener.getsockname(), timeout=30)) as client:
            yield root, client
        server.shutdown()
        listener.shutdown(socket.SHUT_RDWR)
        relay.join(30)


def ask(client, method, path, body=None, **headers):
    client.request(method, path, body, headers)
    return client.getresponse().read()


def contents(root):
    return {str(f.relative_to(root)): f.read_bytes() for f in root.rglob("*") if f.is_file()}


def test_every_acknowledged_change_survives_a_power_failure(store, tmp_path):
    root, client = store
    large = bytes(range(256)) * 20_000
    steps = [
        ("PUT", "/volume", b"one", {}),
        ("PUT", "/names/log", large, {}),
        ("PUT", "/volume", b"GET two", {"Expect": "100-continue"}),
        ("DELETE", "/names/log", None, {}),
    ]
    with PowerCut() as power:
        for number, (method, path, body, headers) in enumerate(steps):
            ask(client, method, path, body, **headers)
            assert contents(power.leave(root, tmp_path / str(number))) == contents(root)
            assert ask(client, "GET", "/volume").startswith(b"one")
    assert contents(root) == {"volume": b"oneGET two"}


def test_the_store_runs_behind_the_relay_and_with_secrets_of_its_own(tmp_path):
    ports = hold_ports(PORT_COUNT)
    spec = EmbeddedS3(tmp_path, access_key="a", secret_key="s", bucket="b", ports=ports).spec()
    assert spec.argv[2:5] == (serve.__module__, str(tmp_path / "s3"), str(ports[0].number))
    assert f"-s3.port={spec.argv[5]}" in spec.argv
    assert "-disableHttp=true" in spec.argv
    assert {"WEED_JWT_SIGNING_READ_KEY", "WEED_GRPC_FILER_CERT"} <= spec.env.keys()
    for port in ports:
        port.release()
