"""The TLS versions and cipher suites that a client offers, and whether it checks the broker's name."""

import re
import ssl
from dataclasses import dataclass
from typing import Final, Self

from aquifer_core.text.redaction import quotable
from aquifer_rpc.tls.contexts import new_context

from aquifer_client.kafka_tls.properties import invalid, take_choice, take_list

_ENABLED: Final = "ssl.enabled.protocols"
_SUITES: Final = "ssl.cipher.suites"
_IDENTIFICATION: Final = "ssl.endpoint.identification.algorithm"
_VERSIONS: Final = {"TLSV1.2": ssl.TLSVersion.TLSv1_2, "TLSV1.3": ssl.TLSVersion.TLSv1_3}
_OLD_VERSIONS: Final = ("TLSV1.1", "TLSV1", "SSLV3", "SSLV2HELLO")
_WEAKEST_1_3: Final = "TLS_AES_128_GCM_SHA256"
_SUITES_1_3: Final = {_WEAKEST_1_3, "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
_OBSOLETE_SUITE: Final = re.compile("_3DES_|_RC4_|_ECDH_|_SCSV$")
_UNUSABLE_SUITE: Final = "PSK-AES256-GCM-SHA384"
"""A suite that needs a pre-shared key. librdkafka has no minimum version, but offering only this
TLS 1.2 suite forces TLS 1.3.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Handshake:
    """The settings of a client's TLS handshake. `ciphers` is OpenSSL's list for TLS 1.2, or empty for its default."""

    versions: frozenset[ssl.TLSVersion]
    ciphers: str
    checks_name: bool

    @classmethod
    def take(cls, unused: dict[str, str]) -> Self:
        """Reads the settings, and removes their properties from `unused`."""
        # `ssl.protocol` is validated but not used. In Java it only limits the newest version.
        if unused.pop("ssl.protocol", "").strip().upper() not in ("", "TLS", "SSL", *_VERSIONS):
            raise invalid("ssl.protocol", "must be TLSv1.2 or TLSv1.3")
        versions = _take_versions(unused)
        suites = take_list(unused, _SUITES)
        ciphers = ":".join(suites)
        # The property has either Java's names of suites, or OpenSSL's colon-separated list.
        has_java_names = ciphers.startswith(("TLS_", "SSL_")) and ":" not in "".join(suites)
        if has_java_names:
            ciphers = _openssl_ciphers(suites)
            versions &= _versions_with(suites, ciphers)
        if not versions:
            raise invalid(_SUITES, f"has no usable suite for {_ENABLED}; add one")
        identification = take_choice(unused, _IDENTIFICATION, "HTTPS", "NONE", "")
        return cls(
            versions=frozenset(versions), ciphers=ciphers, checks_name=identification == "HTTPS"
        )

    def apply_to(self, context: ssl.SSLContext) -> None:
        """Applies the versions, cipher suites and host name check to a context."""
        context.check_hostname = self.checks_name
        context.minimum_version = max(context.minimum_version, min(self.versions))
        if ssl.TLSVersion.TLSv1_3 not in self.versions:
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        if self.ciphers:
            try:
                context.set_ciphers(self.ciphers)
            except ssl.SSLError:
                raise invalid(_SUITES, "has no known suite; check the names") from None

    def librdkafka(self) -> dict[str, str]:
        """The settings as librdkafka's properties, which cannot turn TLS 1.3 off."""
        ciphers = self.ciphers if ssl.TLSVersion.TLSv1_2 in self.versions else _UNUSABLE_SUITE
        properties = {_IDENTIFICATION: "https" if self.checks_name else "none"}
        return properties | {_SUITES: ciphers} if ciphers else properties


def _take_versions(unused: dict[str, str]) -> set[ssl.TLSVersion]:
    """Returns the versions in `ssl.enabled.protocols`, and removes that property from `unused`.

    The default is TLS 1.2 and 1.3. Older versions may be listed too, but are never offered.
    """
    names = {name.upper() for name in take_list(unused, _ENABLED)} or set(_VERSIONS)
    versions = {version for name, version in _VERSIONS.items() if name in names}
    unknown_names = names - {*_VERSIONS, *_OLD_VERSIONS}
    if not versions or unknown_names:
        raise invalid(_ENABLED, "must list TLSv1.2, TLSv1.3 or both")
    return versions


def _versions_with(suites: list[str], ciphers: str) -> set[ssl.TLSVersion]:
    """Returns the TLS versions for which Java's `suites` include a usable suite.

    `ciphers` is OpenSSL's list of the TLS 1.2 suites among them. With TLS 1.3, this client always
    offers all suites, including the weakest. So if `suites` has TLS 1.3 suites but not the weakest
    one, the client cannot honour the list, and raises `InvalidConfigurationError`.
    """
    versions = {ssl.TLSVersion.TLSv1_2} if ciphers else set()
    if _SUITES_1_3.isdisjoint(suites):
        return versions
    if _WEAKEST_1_3 not in suites:
        raise invalid(
            _SUITES,
            f"excludes {_WEAKEST_1_3}, which this client always offers with TLS 1.3;"
            " add it here, and exclude it on the broker's listener",
        )
    return versions | {ssl.TLSVersion.TLSv1_3}


def _openssl_ciphers(suites: list[str]) -> str:
    """Translates Java's names of cipher suites into OpenSSL's colon-separated list for TLS 1.2.

    TLS 1.3 suites and obsolete suites are skipped, and an unknown suite is refused.
    """
    context = new_context(server=True)  # A client's context would load the system's CAs.
    context.set_ciphers("ALL:!aNULL")
    known = {cipher["name"] for cipher in context.get_ciphers()}
    names = []
    for suite in suites:
        if suite in _SUITES_1_3 or _OBSOLETE_SUITE.search(suite):
            continue
        # For example, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 becomes ECDHE-RSA-AES128-GCM-SHA256.
        name = re.sub("^(TLS|SSL)_(RSA_)?|WITH_|CBC_|(?<=POLY1305)_SHA256", "", suite)
        name = name.replace("AES_", "AES").replace("_", "-")
        if name not in known:
            raise invalid(_SUITES, f"has the unknown suite {quotable(suite)}; correct or remove it")
        names.append(name)
    return ":".join(names)
