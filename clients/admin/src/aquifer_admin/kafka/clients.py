"""Creates librdkafka's producer and consumer."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from aquifer_core.errors import InvalidConfigurationError
from confluent_kafka import KafkaException

from aquifer_admin.kafka.failures import client_failure

PATIENCE: Final = 3
"""Timeouts without progress after which a command gives up; by default enough for a leader election."""
IDLE_S: Final = 0.01
"""The clients are polled without blocking, so that an interrupt takes effect at once."""

_RESERVED_PROPERTIES: Final = ("transactional.id", "metadata.broker.list", "default.topic.config")


def create_client[T](
    kind: Callable[[dict[str, Any]], T],
    *,
    defaults: Mapping[str, Any],
    tuning: Mapping[str, str],
    required: Mapping[str, Any],
) -> T:
    """Creates a librdkafka client with the constructor `kind`, from three layers of properties.

    The user's `tuning` overrides the `defaults`. It may repeat a `required` value, but not change
    it.

    Raises:
        InvalidConfigurationError: `tuning` is invalid, or sets a property that the command depends
            on.
    """
    repeated = {key for key, value in tuning.items() if required.get(key) == value.lower()}
    if conflicts := tuning.keys() & ({*required, *_RESERVED_PROPERTIES} - repeated):
        raise InvalidConfigurationError(
            f"the command sets the client property {min(conflicts)} itself; remove it"
        )
    # Even at level 0 librdkafka prints fatal errors, which the command reports itself. So unless
    # the user asks for logs, they go to a queue that is never read.
    quiet = {} if tuning.keys() & {"debug", "log_level"} else {"log_level": 0, "log.queue": True}
    try:
        return kind({**quiet, **defaults, **tuning, **required})
    except KafkaException as error:
        raise client_failure("client properties", error.args[0]) from error
    except (TypeError, ValueError) as error:
        raise InvalidConfigurationError(f"client properties: {error}; remove it") from error
