"""Kafka's error codes as errors with a cause and a remedy. Only `UnavailableError` is worth a retry."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from aquifer_core.errors import (
    AquiferError,
    CorruptRecordError,
    ErrorReason,
    InvalidConfigurationError,
    InvalidRequestError,
    PermissionDeniedError,
    RemoteResourceNotFoundError,
    UnauthenticatedError,
    UnavailableError,
)
from confluent_kafka import KafkaError

if TYPE_CHECKING:
    from kio.schema.errors import ErrorCode


ErrorKind = tuple[type[AquiferError], ErrorReason | None, str]
"""The class, reason and remedy of an error."""

_DENIED: Final[ErrorKind] = (PermissionDeniedError, None, "grant this user an ACL that allows it")
_ACTIVE: Final[ErrorKind] = (InvalidRequestError, None, "the group has members; stop them first")
_TOO_LARGE: Final[ErrorKind] = (InvalidRequestError, None, "raise the topic's max.message.bytes")
_LOGIN: Final[ErrorKind] = (UnauthenticatedError, None, "check the login in --command-config")
_RETRIABLE: Final[ErrorKind] = (UnavailableError, None, "see `aquifer status`")
_KINDS: Final[Mapping[int, ErrorKind]] = {
    KafkaError.TOPIC_AUTHORIZATION_FAILED: (
        PermissionDeniedError,
        None,
        f"{_DENIED[2]}, or if the brokers have no authorizer, see `aquifer status`",
    ),
    KafkaError.GROUP_AUTHORIZATION_FAILED: _DENIED,
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: _DENIED,
    KafkaError.UNKNOWN_MEMBER_ID: _ACTIVE,
    KafkaError.ILLEGAL_GENERATION: _ACTIVE,
    KafkaError.REBALANCE_IN_PROGRESS: _ACTIVE,
    KafkaError.NON_EMPTY_GROUP: _ACTIVE,
    KafkaError.MSG_SIZE_TOO_LARGE: _TOO_LARGE,
    KafkaError.RECORD_LIST_TOO_LARGE: (
        InvalidRequestError,
        None,
        "raise the topic's segment.bytes",
    ),
    KafkaError.POLICY_VIOLATION: (
        InvalidRequestError,
        None,
        (
            "the topic is read-only; if a link copies it (`aquifer link status`), write to the "
            "source, or run `aquifer link promote LINK --fence`"
        ),
    ),
    KafkaError.INVALID_RECORD: (InvalidRequestError, None, "a compacted topic needs keys"),
    KafkaError.INVALID_GROUP_ID: (InvalidRequestError, None, "use a shorter, non-empty group id"),
    KafkaError.GROUP_ID_NOT_FOUND: (
        RemoteResourceNotFoundError,
        ErrorReason.GROUP_NOT_FOUND,
        "see `aquifer groups list`",
    ),
    KafkaError.SASL_AUTHENTICATION_FAILED: _LOGIN,
    KafkaError._AUTHENTICATION: _LOGIN,
    KafkaError._BAD_MSG: (CorruptRecordError, None, "run `aquifer scrub TOPIC`"),
    KafkaError._INVALID_ARG: (
        InvalidConfigurationError,
        None,
        "correct or remove it in --command-config or --property; Java classes cannot be used",
    ),
}


def refusal(subject: str, code: ErrorCode, message: str | None = None) -> AquiferError:
    """Returns the error for a code in a response about a subject such as `group 'billing'`."""
    text = f"{subject}: {code.name.upper()}" + (f" ({message})" if message else "")
    other = _RETRIABLE if code.retriable else (InvalidRequestError, None, "see the broker's log")
    return error_of(text, _KINDS.get(code, other))


def client_failure(subject: str, error: KafkaError) -> AquiferError:
    """Converts an error of librdkafka."""
    if error.code() == KafkaError.CLUSTER_AUTHORIZATION_FAILED:
        # This is how a broker refuses a producer id to a user who may write to no topic.
        return error_of(f"{subject}: this user may not write to the topic", _DENIED)
    return error_of(f"{subject}: {error.str()}", _KINDS.get(error.code(), _RETRIABLE))


def extended(error: AquiferError, text: str) -> AquiferError:
    """Returns the same error with a clause appended."""
    return type(error)(f"{error.message}; {text}", reason=error.reason, metadata=error.metadata)


def whole[K, V](results: Mapping[K, V | AquiferError]) -> dict[K, V]:
    """Returns the results, or raises the first that is an error."""
    found: dict[K, V] = {}
    for key, result in results.items():
        if isinstance(result, AquiferError):
            raise result
        found[key] = result
    return found


def error_of(text: str, kind: ErrorKind) -> AquiferError:
    """Builds an error whose message ends with the remedy."""
    error, reason, remedy = kind
    return error(f"{text}; {remedy}", reason=reason)
