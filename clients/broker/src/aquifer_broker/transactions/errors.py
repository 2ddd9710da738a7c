"""Errors of transactional requests."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import structlog
from aquifer_core.errors import AquiferError, InvalidRequestError, PreconditionError
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.group_placement import GroupRefusedError
from aquifer_broker.coordination.limits import GroupLimitError

logger = structlog.get_logger(__name__)


class TransactionError(PreconditionError):
    """A transactional request failed with a Kafka error code."""

    def __init__(self, code: ErrorCode, message: str | None = None) -> None:
        super().__init__(message or code.name.upper())
        self.kafka_error_code: Final = code


@contextmanager
def coordinator_errors() -> Iterator[None]:
    """Turns failures of a coordinator's dependencies into errors that clients retry."""
    try:
        yield
    except TransactionError:
        raise
    except GroupRefusedError as error:
        raise TransactionError(error.kafka_error_code) from error
    except GroupLimitError as error:
        logger.warning("transaction_request_refused", error=str(error))
        raise TransactionError(error.kafka_error_code, str(error)) from error
    except InvalidRequestError as error:
        logger.warning("transaction_request_refused", error=str(error))
        raise TransactionError(ErrorCode.invalid_request, str(error)) from error
    except (AquiferError, TimeoutError) as error:
        logger.warning("transaction_request_failed", error=str(error) or "timed out")
        raise TransactionError(ErrorCode.coordinator_not_available, str(error)) from error
