"""Makes Kafka client security properties portable, so that one machine can hand its login to another.

A link, which copies another cluster's topics, stores such a login. Portable properties name no
file, so the receiver cannot be made to send one of its own files.
"""

import os
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from aquifer_core.text.jaas import format_login_module, parse_login_module

from aquifer_client.kafka_oauth.login import ENDPOINT
from aquifer_client.kafka_security import is_ignored
from aquifer_client.kafka_tls import stores
from aquifer_client.kafka_tls.properties import invalid

_JAAS: Final = "sasl.jaas.config"


def portable(properties: Mapping[str, str]) -> dict[str, str]:
    """Returns the security properties with the trust store and key store inlined as PEM text.

    The given properties must be valid and have Java's names. Those that only concern Java's client
    are dropped.

    Raises:
        InvalidConfigurationError: The properties name a file that cannot be inlined.
    """
    inlined = _with_inlined_stores(
        {key: value for key, value in properties.items() if not is_ignored(key)}
    )
    if ENDPOINT in inlined and inlined.get(_JAAS, "").strip():
        # Java takes the stores for the identity provider from the login module.
        module = parse_login_module(inlined[_JAAS], lenient=True)
        if any(key.endswith(".location") for key, _ in module.options):
            inlined[_JAAS] = format_login_module(
                module.name or "OAuth", _with_inlined_stores(dict(module.options))
            )
    check_portable(inlined)
    return inlined


def check_portable(properties: Mapping[str, str]) -> None:
    """Raises `InvalidConfigurationError` if security properties name a file."""
    jaas = properties.get(_JAAS, "")
    try:
        options = dict(parse_login_module(jaas, lenient=True).options) if jaas.strip() else {}
        has_token_file = urlsplit(properties.get(ENDPOINT, "")).scheme == "file"
    except ValueError:
        raise invalid(f"sasl.jaas.config or {ENDPOINT}", "is not valid; correct it") from None
    if has_token_file:
        raise invalid(ENDPOINT, "names a file, which a link cannot use; use a client secret")
    for key in (*properties, *options):
        if key.endswith(".location"):
            raise invalid(key, "names a file, which a link cannot use; give its content as PEM")


def _with_inlined_stores(properties: dict[str, str]) -> dict[str, str]:
    """Returns the properties with those of the trust store and key store replaced by PEM text.

    The stores' original properties are removed from the argument too.
    """
    from aquifer_client.kafka_tls.conversion import certificates_in_text  # noqa: PLC0415

    trust, identity = stores.Trust.take(properties), stores.Identity.take(properties)
    if os.path.isdir(trust.location):
        raise invalid(stores.TRUSTSTORE, "is a folder, which a link cannot store; name one file")
    ca_file_pem = ""
    if trust.location:
        ca_file_pem = certificates_in_text(
            stores.TRUSTSTORE, _text(stores.TRUSTSTORE, trust.location)
        )
    key_pem = identity.key_pem or _text(stores.KEY_FILE, identity.key_file)
    inlined = {
        stores.CERTIFICATES: trust.pem or ca_file_pem,
        stores.CHAIN: identity.chain_pem or _text(stores.KEYSTORE, identity.chain_file),
        stores.KEY: key_pem,
        "ssl.key.password": identity.password if key_pem else "",
    }
    return properties | {key: value for key, value in inlined.items() if value}


def _text(name: str, location: str) -> str:
    """Returns the text of the file that the property `name` gives, or "" if `location` is empty."""
    return location and stores.read_pem(name, location)
