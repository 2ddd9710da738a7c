"""A private CA for loopback. Each result is one PEM text with a key and its certificate."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from aquifer_standalone.ports import LOOPBACK

_CA_NAME: Final = "Aquifer standalone CA"
_VALIDITY: Final = timedelta(days=3650)
_PEM: Final = serialization.Encoding.PEM


def create_ca() -> str:
    """A new self-signed CA."""
    key = ec.generate_private_key(ec.SECP256R1())
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    builder = x509.CertificateBuilder().add_extension(usage, critical=True)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    return _sign(builder, _CA_NAME, key, key)


def issue(ca: str, name: str, *, server: bool) -> str:
    """A client certificate with this common name; with `server`, also valid for a loopback server."""
    ca_key = serialization.load_pem_private_key(ca.encode(), None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey)
    builder, usages = x509.CertificateBuilder(), [ExtendedKeyUsageOID.CLIENT_AUTH]
    if server:
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        hosts = [x509.DNSName("localhost"), x509.IPAddress(ip_address(LOOPBACK))]
        builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    return _sign(builder, name, ec.generate_private_key(ec.SECP256R1()), ca_key)


def without_key(pem: str) -> str:
    """The certificate alone."""
    return x509.load_pem_x509_certificate(pem.encode()).public_bytes(_PEM).decode()


def _sign(
    builder: x509.CertificateBuilder,
    name: str,
    key: ec.EllipticCurvePrivateKey,
    ca_key: ec.EllipticCurvePrivateKey,
) -> str:
    now = datetime.now(UTC)
    certificate = (
        builder.subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, _CA_NAME)]))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + _VALIDITY)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False
        )
        .sign(ca_key, hashes.SHA256())
    )
    private = key.private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return (private + certificate.public_bytes(_PEM)).decode()
