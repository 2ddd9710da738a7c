"""The certificates that Java accepts pass on every Python, because one function creates all contexts."""

import ast
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from aquifer_rpc.tls.contexts import new_context
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from fixtures.deployment.members import ROOT, tracked_files

_PEM = serialization.Encoding.PEM
_CREATE = {
    "create_default_context",
    "create_urllib3_context",
    "_create_unverified_context",
    "SSLContext",
}
# Without this argument, these create a context of their own.
_NEED = {"PoolManager": "ssl_context", "HTTPSConnection": "context", "HTTPSHandler": "context"}
_NEED |= {"AuthorizedSession": "auth_request", "DefaultAzureCredential": "transport"}
_ALLOWED = {
    "libs/rpc/src/aquifer_rpc/tls/contexts.py": ["create_default_context"],
    # It runs in images of earlier releases, and sets the same flags.
    "deploy/helm/files/node_zone.py": ["create_default_context"],
    # Its connections get their context from `TrustedCas`.
    "services/storage/src/aquifer_storage/adapters/s3/connections.py": ["PoolManager"],
}


class Holder:
    """A certificate without key usage and key identifiers, which Python refuses by default."""

    def __init__(self, name, issuer=None, *, is_ca=True):
        self.key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        issuer, hour = issuer or self, timedelta(hours=1)
        builder = x509.CertificateBuilder(
            issuer.name, self.name, self.key.public_key(), 1, now - hour, now + hour
        ).add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=False)
        self.pem = builder.sign(issuer.key, hashes.SHA256()).public_bytes(_PEM).decode()

    def load_into(self, context, folder, *chain):
        key = self.key.private_bytes(
            _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        (file := folder / "own.pem").write_text(
            key.decode() + self.pem + "".join(ca.pem for ca in chain)
        )
        context.load_cert_chain(file)


def shake_hands(client, server):
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(back, there, server_hostname="broker"),
        server.wrap_bio(there, back, server_side=True),
    ]
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return [dict(*end.getpeercert()["subject"])["commonName"] for end in ends]


@pytest.mark.parametrize("side", ["client", "server"])
@pytest.mark.parametrize("trusted", ["root", "issuing", "sibling", "stranger"])
def test_a_chain_may_end_at_any_trusted_ca_but_no_other(tmp_path, side, trusted):
    root = Holder("root")
    cas = {"root": root, "issuing": Holder("issuing", root), "sibling": Holder("sibling", root)}
    cas["stranger"] = Holder("issuing")
    trust = {"client": root.pem, "server": root.pem, side: cas[trusted].pem}
    client, server = (
        new_context(ca_pem=trust["client"]),
        new_context(server=True, ca_pem=trust["server"]),
    )
    server.verify_mode = ssl.CERT_REQUIRED
    for context, name in ((client, "app"), (server, "broker")):
        Holder(name, cas["issuing"], is_ca=False).load_into(context, tmp_path, cas["issuing"])
    if trusted in ("root", "issuing"):
        assert shake_hands(client, server) == ["broker", "app"]
    else:
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(client, server)


def test_no_other_code_creates_a_context():
    found = {}
    for file in tracked_files():
        if file.suffix != ".py" or file.is_relative_to(ROOT / "tests"):
            continue
        text = file.read_text()
        if any(word in text for word in (*_CREATE, *_NEED, "ssl=True")):
            for name in _creating_calls(ast.parse(text)):
                found.setdefault(str(file.relative_to(ROOT)), []).append(name)
    assert found == _ALLOWED, "use aquifer_rpc.tls.contexts.new_context"


def _creating_calls(tree):
    for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
        name = ast.unparse(call.func).rpartition(".")[2]
        given = {keyword.arg: ast.unparse(keyword.value) for keyword in call.keywords}
        if (
            name in _CREATE
            or given.get("ssl") == "True"
            or (name in _NEED and _NEED[name] not in given)
        ):
            yield name
