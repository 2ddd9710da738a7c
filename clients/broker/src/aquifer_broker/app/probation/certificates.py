"""Describes what a listener's key store and trust store offer its clients.

An *offer* is one thing on which a listener's clients may rely, such as the CA of its certificate. A
broker *states* its offers in its registration. A new broker must state or *honour* (satisfy without
stating) the offers that all established brokers state.
"""

import ssl
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from aquifer_core.health.offers import Kind, Offer
from aquifer_rpc.tls.contexts import new_context

from aquifer_broker.protocol.listener.tls import ListenerTls

_MAX_CLIENT_AUTHORITIES: Final = 10
_MAX_NAME_LENGTH: Final = 100
_HANDSHAKE_FLIGHTS: Final = 4


class Terms(NamedTuple):
    """What a broker offers, and the offers of others that it honours without stating them."""

    stated: set[Offer]
    honoured: set[Offer]


def certificate_terms(listener: str, tls: ListenerTls, host: str, client_auth: str) -> Terms:
    """Returns the offers that follow from a TLS listener's certificates, if it is advertised as `host`.

    The listener states its chain's CA, whether its certificate is valid and trusted, and which
    client certificates it accepts. It honours any CA in its chain or its trust store, so
    certificates can move to a new CA once the stores have both.
    """
    stores = tls.stores
    chain = list(_certificates(stores.certificates or b""))
    trusted = list(_certificates(stores.authorities or stores.trust.pem.encode()))
    trusting_own_certificate = new_context(ca_pem=ssl.DER_cert_to_PEM_cert(tls.certificate))
    # The chain's CA is the issuer of its last certificate. The chain is empty if it is unreadable.
    stated = {Offer(listener, Kind.AUTHORITY, _issuer(top)) for top in chain[-1:]}
    # Another broker may name a CA with or without the id of its key, so both forms are honoured.
    honoured = {
        Offer(listener, Kind.AUTHORITY, name)
        for certificate in (*chain, *trusted)
        for name in (_issuer(certificate), _subject(certificate), _name(certificate.subject, None))
    }
    # A client that trusts the certificate itself checks only its dates and its host (VALID). A
    # client with the listener's trust store also checks its chain (TRUSTED).
    for kind, context in (
        (Kind.VALID, trusting_own_certificate),
        (Kind.TRUSTED, tls.client_context()),
    ):
        if _verifies(context, tls.context, host):
            stated.add(Offer(listener, kind))
    if client_auth != "required":
        stated.add(Offer(listener, Kind.OPTIONAL_CERTIFICATE))
    if client_auth != "none":
        client_authorities = sorted(
            Offer(listener, Kind.CLIENT_AUTHORITY, _subject(ca)) for ca in trusted
        )
        stated.update(client_authorities[:_MAX_CLIENT_AUTHORITIES])
        honoured.update(client_authorities)
    return Terms(stated, honoured)


def _certificates(text: bytes) -> Iterator[Any]:
    """Yields the certificates of a PEM file, without those that only OpenSSL can read."""
    from asn1crypto import pem, x509  # type: ignore[import-untyped]  # noqa: PLC0415

    with suppress(ValueError):
        for kind, _, der in pem.unarmor(text, multiple=True):
            if kind == "CERTIFICATE":
                with suppress(ValueError, TypeError, KeyError):
                    certificate = x509.Certificate.load(der)
                    # Parsing is lazy, so this makes an unreadable certificate fail here.
                    _issuer(certificate), _subject(certificate)
                    yield certificate


def _subject(certificate: Any) -> str:
    return _name(certificate.subject, certificate.key_identifier)


def _issuer(certificate: Any) -> str:
    key_id = certificate.authority_key_identifier
    if key_id is None and certificate.subject.dump() == certificate.issuer.dump():
        key_id = certificate.key_identifier
    return _name(certificate.issuer, key_id)


def _name(name: Any, key_id: bytes | None) -> str:
    """Names a CA. The id of its key tells it from another of the same name."""
    text = ascii(str(name.native.get("common_name") or name.human_friendly)[:_MAX_NAME_LENGTH])
    return f"{text} with the key {key_id[:8].hex()}" if key_id else text


def _verifies(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> bool:
    """Whether a client accepts the server's certificate, in a handshake in memory."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    try:
        client_side = client.wrap_bio(to_client, to_server, server_hostname=host)
        for _ in range(_HANDSHAKE_FLIGHTS):
            # The server may refuse this client's certificate, but only after it has shown its own.
            with suppress(ssl.SSLError):
                server_side.do_handshake()
            try:
                client_side.do_handshake()
            except ssl.SSLCertVerificationError:
                return False
            except ssl.SSLError:
                continue  # The handshake needs more data, or has failed for another reason.
    except ValueError:
        return False  # No certificate can have that host name.
    return True
