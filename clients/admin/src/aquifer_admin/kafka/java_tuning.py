"""Translates the properties of Java's admin client, producer and consumer for librdkafka, apart from security.

A key that is not named here is the same in both, or is unknown to librdkafka.
"""

import difflib
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.config_providers import is_provider_key

BOOTSTRAP: Final = "bootstrap.servers"
SECURITY_PREFIXES: Final = ("security.", "ssl.", "sasl.")
NOT_IDEMPOTENT: Final = frozenset({("acks", "0"), ("acks", "1"), ("retries", "0")})
"""With one of these Java's producer turns idempotence off, and librdkafka's would refuse to start."""

_RENAMED: Final = {
    "fetch.max.wait.ms": "fetch.wait.max.ms",
    "max.request.size": "message.max.bytes",
}
_SOCKET_BUFFERS: Final = ("send.buffer.bytes", "receive.buffer.bytes")
_IGNORE_KEYS: Final = "partitioner.ignore.keys"
_JAVA_CODE: Final = ("interceptor.classes", "partitioner.class")
"""They change what is written, so they are passed on for librdkafka to refuse."""
_TRANSLATED: Final = frozenset({*_RENAMED, *_SOCKET_BUFFERS, _IGNORE_KEYS, *_JAVA_CODE})
_SECURITY_WORDS: Final = ("security", "ssl", "tls", "sasl", "jaas", "keystore", "truststore")
_LOGIN_WORDS: Final = ("username", "password")
_OTHER_SERVERS: Final = frozenset({"registry", "zookeeper"})
_NO_PROPERTY: Final = "aquifer.no.such.property"
_OF_GROUP_MEMBERS: Final = re.compile(
    r"""
    group\.(id|instance\.id|protocol|remote\.assignor) | partition\.assignment\.strategy
    | session\.timeout\.ms | heartbeat\.interval\.ms | max\.poll\.(records|interval\.ms)
    | enable\.auto\.commit | auto\.(commit\.interval\.ms|offset\.reset) | share\.acknowledgement\.mode
    """,
    re.VERBOSE,
)


def for_librdkafka(properties: Mapping[str, str]) -> dict[str, str]:
    """Returns Java's client properties under librdkafka's names and with its values.

    An empty property that would name Java classes is dropped. Idempotence is turned off where
    Java's producer would turn it off.
    """
    translated = {}
    for key, value in properties.items():
        if key in _SOCKET_BUFFERS:
            translated[f"socket.{key}"] = "0" if value == "-1" else value  # the system's default
        elif key == _IGNORE_KEYS and value.lower() in ("true", "false"):
            # librdkafka lacks this property, but its random partitioner ignores keys too.
            if value.lower() == "true":
                translated["partitioner"] = "random"
        elif value or key not in _JAVA_CODE:
            translated[_RENAMED.get(key, key)] = value
    if not NOT_IDEMPOTENT.isdisjoint(translated.items()):
        translated.setdefault("enable.idempotence", "false")
    return translated


def without_membership(properties: Mapping[str, str]) -> dict[str, str]:
    """Drops the properties of group membership, which an application's file has and no command needs."""
    return {key: value for key, value in properties.items() if not _OF_GROUP_MEMBERS.fullmatch(key)}


def is_unknown(key: str) -> bool:
    """Whether a property means nothing here, like those of a serializer or of the application itself."""
    if key == BOOTSTRAP or key.startswith(SECURITY_PREFIXES) or is_provider_key(key):
        return False
    return key not in _TRANSLATED and not _librdkafka_knows(key)


def without_unknown(properties: Mapping[str, str]) -> dict[str, str]:
    """Returns the properties without those that no client here knows, as Kafka's tools do with a file.

    Raises:
        InvalidConfigurationError: skipping a key could lead to a connection without security, or to
            another cluster.
    """
    known = {key: value for key, value in properties.items() if not is_unknown(key)}
    for key in properties:
        if key not in known:
            _check_harmless(key, names_protocol="security.protocol" in known)
    return known


def _check_harmless(key: str, *, names_protocol: bool) -> None:
    """Raises `InvalidConfigurationError` if an unknown key may be a misspelled address or security setting.

    `names_protocol` says that the file sets `security.protocol`.
    """
    if difflib.get_close_matches(key, [BOOTSTRAP], cutoff=0.85):
        raise InvalidConfigurationError(
            f"the client property {key} is unknown; did you mean {BOOTSTRAP}?"
        )
    first, *others = words = re.split(r"[._-]", key)
    starts_like_security = first in _LOGIN_WORDS or difflib.get_close_matches(
        first, _SECURITY_WORDS, cutoff=0.75
    )
    # A key with a security word after a prefix, such as `schema.registry.ssl.protocol`, may belong
    # to another client of the application. Such a key is harmless if it names another kind of
    # server, or if the file sets this client's `security.protocol`.
    has_later_security_word = any(word in _SECURITY_WORDS for word in others)
    is_for_other_client = names_protocol or any(word in _OTHER_SERVERS for word in words)
    if starts_like_security or (has_later_security_word and not is_for_other_client):
        raise InvalidConfigurationError(
            f"the client property {key} is unknown, and seems to be about security; give it Kafka's"
            " name, which starts with security., ssl. or sasl., or remove it"
        )


@lru_cache(1024)
def _librdkafka_knows(key: str) -> bool:
    """Whether librdkafka has a property with this name.

    librdkafka has no list of its properties, but its error names the first unknown one. So this
    configures a producer with `key` and then with a property that does not exist, which also keeps
    the producer from starting.
    """
    # Imported on use: most commands do not need librdkafka.
    from confluent_kafka import KafkaException, Producer  # noqa: PLC0415

    try:
        Producer({key: "", _NO_PROPERTY: ""})
    except (KafkaException, TypeError, ValueError, AttributeError) as error:
        return "No such configuration property" not in str(error) or _NO_PROPERTY in str(error)
    raise AssertionError("librdkafka has accepted an unknown property")
