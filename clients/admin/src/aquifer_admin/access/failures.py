"""Turns the error codes in Kafka's responses about ACLs, users and quotas into exceptions."""

from typing import Any, Final

from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    PermissionDeniedError,
    PreconditionError,
)
from aquifer_core.text.escaping import shortened
from confluent_kafka import KafkaError

from aquifer_admin.kafka.failures import refusal

STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

_INVALID: Final = (KafkaError.INVALID_REQUEST, KafkaError.UNACCEPTABLE_CREDENTIAL)


def check(result: Any, task: str, needs: str) -> None:
    """Raises the error in `result`, which is a Kafka response or an element of one, if it has any.

    Args:
        task: what was attempted, for the message, such as `list ACLs`.
        needs: the ACL operation on the cluster that the task requires, such as `describe`.
    """
    code, message = result.error_code, shortened(result.error_message or "")
    if code == KafkaError.CLUSTER_AUTHORIZATION_FAILED:
        raise PermissionDeniedError(
            f"this login may not {task}; grant it {needs} on the cluster, or sign in as a super user"
            " with --command-config"
        )
    if code == KafkaError.SECURITY_DISABLED:
        raise PreconditionError(
            f"cannot {task}: the cluster has no authorizer, so every client may do everything;"
            f" set authorizer.class.name={STANDARD_AUTHORIZER} and super.users on the brokers",
            reason=ErrorReason.INVALID_CONFIGURATION,
        )
    if code in _INVALID and message:
        raise InvalidRequestError(f"cannot {task}: {message}")
    if code:
        raise refusal(f"cannot {task}", code, message)
