"""Translates Kafka client errors into errors with a cause and a remedy."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    ErrorReason,
    InvalidConfigurationError,
    InvalidRequestError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
)
from confluent_kafka import KafkaError, KafkaException

from aquifer_admin.kafka.failures import ErrorKind, error_of

_UNREACHABLE: Final[ErrorKind] = (
    UnavailableError,
    ErrorReason.PEER_UNAVAILABLE,
    "start it, or check --bootstrap-server and the connection settings in --command-config or --property",
)
_FORBIDDEN: Final[ErrorKind] = (PermissionDeniedError, None, "grant this user the permission")
_UNAUTHENTICATED: Final[ErrorKind] = (
    UnauthenticatedError,
    None,
    "pass credentials with --command-config or --property",
)
_TIMED_OUT: Final[ErrorKind] = (
    DeadlineExceededError,
    None,
    "start it, check --bootstrap-server, or increase --timeout",
)
_KINDS: Final[Mapping[int, ErrorKind]] = {
    KafkaError._TRANSPORT: _UNREACHABLE,
    KafkaError._ALL_BROKERS_DOWN: _UNREACHABLE,
    KafkaError._RESOLVE: _UNREACHABLE,
    KafkaError._TIMED_OUT: _TIMED_OUT,
    KafkaError.TOPIC_AUTHORIZATION_FAILED: _FORBIDDEN,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: _FORBIDDEN,
    KafkaError._AUTHENTICATION: _UNAUTHENTICATED,
    KafkaError.SASL_AUTHENTICATION_FAILED: _UNAUTHENTICATED,
    KafkaError._INVALID_ARG: (
        InvalidConfigurationError,
        None,
        "pass valid librdkafka properties with --property, or correct --command-config",
    ),
    KafkaError.INVALID_REPLICATION_FACTOR: (
        InvalidRequestError,
        ErrorReason.INVALID_REPLICATION_FACTOR,
        "--replication-factor must not exceed the number of brokers",
    ),
}


@contextmanager
def translating_errors(bootstrap: str) -> Iterator[None]:
    """Translate client library errors raised in the block."""
    where = f"the Kafka cluster at {bootstrap}"
    try:
        yield
    except KafkaException as error:
        raise _translated(where, error) from error
    except TimeoutError as error:
        raise error_of(f"{where}: timed out", _TIMED_OUT) from error


def _translated(where: str, error: KafkaException) -> AquiferError:
    cause = error.args[0]
    if not isinstance(cause, KafkaError):
        return UnavailableError(f"{where}: {cause}")
    text = f"{where}: {cause.str()}"
    kind = _KINDS.get(cause.code())
    return UnavailableError(text) if kind is None else error_of(text, kind)
