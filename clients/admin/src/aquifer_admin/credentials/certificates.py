"""A private CA. Each result is one PEM text with a key and its certificate.

Keys are P-256 in PKCS#8, which gRPC, OpenSSL and Java all read.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from aquifer_admin.credentials.hosts import Host

_VALIDITY: Final = timedelta(days=3650)
_CA_VALIDITY: Final = 3 * _VALIDITY
_PEM: Final = serialization.Encoding.PEM


def create_ca() -> str:
    """A new self-signed CA. Its name is unique, so that a file can hold an old CA and its successor."""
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
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest
    name = _subject(f"Aquifer CA {key_id[:4].hex()}")
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .not_valid_after(datetime.now(UTC) + _CA_VALIDITY)
        .add_extension(usage, critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    )
    return _sign(builder, key, key)


def issue(ca: str, name: str, hosts: Sequence[Host] = ()) -> str:
    """Returns a new key with a client certificate for the common name `name`, signed by `ca`.

    With `hosts`, the certificate is also valid for a server on those hosts. It expires with the CA
    at the latest.
    """
    authority = x509.load_pem_x509_certificate(ca.encode())
    builder = (
        x509.CertificateBuilder()
        .subject_name(_subject(name))
        .issuer_name(authority.subject)
        .not_valid_after(min(datetime.now(UTC) + _VALIDITY, authority.not_valid_after_utc))
    )
    usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if hosts:
        usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        names = [x509.IPAddress(host.ip) if host.ip else x509.DNSName(host.name) for host in hosts]
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    return _sign(builder, ec.generate_private_key(ec.SECP256R1()), _key_of(ca))


def without_key(pem: str) -> str:
    """The certificate alone."""
    return x509.load_pem_x509_certificate(pem.encode()).public_bytes(_PEM).decode()


def expiry(pem: str) -> datetime:
    """When the certificate expires."""
    return x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc


def is_issued_by(pem: str, authorities: str) -> bool:
    """Whether `pem` holds a key and its certificate, signed by a CA in the PEM text `authorities`."""
    try:
        certificate = x509.load_pem_x509_certificate(pem.encode())
        issuers = x509.load_pem_x509_certificates(authorities.encode())
        issuer = next(issuer for issuer in issuers if issuer.subject == certificate.issuer)
        certificate.verify_directly_issued_by(issuer)
        return _key_of(pem).public_key() == certificate.public_key()
    except ValueError, TypeError, StopIteration, InvalidSignature, UnsupportedAlgorithm:
        return False


def _key_of(pem: str) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem.encode(), None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise TypeError("the key is not an elliptic-curve key")
    return key


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _sign(
    builder: x509.CertificateBuilder,
    key: ec.EllipticCurvePrivateKey,
    ca_key: ec.EllipticCurvePrivateKey,
) -> str:
    """Completes a certificate for `key`, signs it with `ca_key`, and returns both key and certificate.

    The certificate is backdated by a day.
    """
    certificate = (
        builder.public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.now(UTC) - timedelta(days=1))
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
