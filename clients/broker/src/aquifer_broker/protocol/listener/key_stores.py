"""Reads a listener's key store and trust store with the reader of Kafka client properties.

A file's content decides its format.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from aquifer_core.config.text import NotUtf8Error, decode_edited_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.tls.files import TlsMaterial, read_pem_files

if TYPE_CHECKING:
    from aquifer_client.kafka_tls.stores import Identity, Trust

KEY_LOCATION: Final = "aquifer.ssl.key.location"


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyStores(TlsMaterial):
    """The stores of a listener at one moment. The inherited contents tell whether a PEM file has changed."""

    trust: Trust
    identity: Identity


def read_key_stores(
    keystore: Path, key: Path, truststore: Path | None, value: Callable[[str], Any]
) -> KeyStores:
    """Reads and checks a listener's key store and trust store, which are PEM, PKCS12 or JKS files.

    `key` is the file with the private key, which is `keystore` unless a PEM key has a file of its
    own. `value` looks up a setting of the listener. The settings are translated into Kafka client
    properties, so that the client library's code for key stores can be reused.

    Raises:
        InvalidConfigurationError: A file is unusable, or a setting does not fit its format.
    """
    # Imported on use, because a broker without tiering must not load the clients of the services.
    from aquifer_client.kafka_tls import jks, stores  # noqa: PLC0415

    key_password = value("ssl.key.password") or ""
    properties = {stores.KEY_FILE: str(key), "ssl.key.password": key_password}
    try:
        for store, path in (("keystore", keystore), ("truststore", truststore)):
            if path is not None:
                properties[f"ssl.{store}.location"] = str(path.absolute())
                is_pem = b"-----BEGIN " in path.read_bytes()
                if not is_pem:
                    properties[f"ssl.{store}.password"] = _store_password(store, value)
        is_jks = keystore.read_bytes().startswith(jks.MAGIC)
    except OSError as error:
        raise _invalid(f"{error.filename} cannot be read: {error.strerror}") from None
    # The property was set above only if the key store is not PEM.
    if (password := properties.get("ssl.keystore.password")) is not None:
        if key != keystore:
            raise _invalid(f"{keystore} is not PEM, so it must have the key; unset {KEY_LOCATION}")
        if not is_jks and key_password not in ("", password):
            raise _invalid(
                f"{keystore} is neither PEM nor JKS, so it has one password; give it as"
                " ssl.keystore.password, and remove ssl.key.password"
            )
    try:
        trust, identity = stores.Trust.take(properties), stores.Identity.take(properties)
    except InvalidConfigurationError as error:
        raise _invalid(getattr(error, "complaint", error.message)) from None
    # `location` and `chain_file` are set only for stores that stay PEM files. The others have been
    # converted to PEM text in memory, so there is no file to read.
    pem = read_pem_files(
        authorities=truststore if trust.location else None,
        certificates=keystore if identity.chain_file else None,
        key=key if identity.chain_file else None,
        password=key_password,
    )
    return KeyStores(
        authorities=pem.authorities,
        certificates=pem.certificates or identity.chain_pem.encode(),
        key=pem.key,
        trust=trust,
        identity=identity,
    )


def _store_password(store: str, value: Callable[[str], Any]) -> str:
    """Returns the password of the "keystore" or "truststore", from its password file or setting."""
    key = f"aquifer.ssl.{store}.password.file"
    if not (file := value(key)):
        return value(f"ssl.{store}.password") or ""
    if value(f"ssl.{store}.password"):
        raise _invalid(f"both ssl.{store}.password and {key} are set; remove one")
    try:
        # The password is trimmed, as in a property.
        return decode_edited_text(Path(file).read_bytes()).strip()
    except NotUtf8Error as error:
        raise _invalid(f"{key}={file}: {error}") from None
    except OSError, ValueError:
        raise _invalid(f"{key} cannot be read; set it to a text file") from None


def _invalid(text: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(text, metadata={"key": "tls"})
