"""InitProducerId."""

import structlog
from aquifer_core.cluster_metadata.transactions import NO_PRODUCER, ProducerIdentity
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.handlers.transactions.handler import client_error
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import coordinator_error_code
from aquifer_broker.protocol.messages.requests import InitProducerIdRequest
from aquifer_broker.protocol.messages.responses import InitProducerIdResponse
from aquifer_broker.transactions.errors import TransactionError

logger = structlog.get_logger(__name__)


class InitProducerIdHandler(ApiHandler):
    """Serves InitProducerId v0 to v5."""

    async def __call__(self, call: Call[InitProducerIdRequest]) -> InitProducerIdResponse:
        """Gives a producer its id and epoch.

        Without a transactional id the producer id is always new, also for an epoch bump (KIP-360).
        """
        code, producer = ErrorCode.none, NO_PRODUCER
        try:
            producer = await self._initialize(call.body)
        except TransactionError as error:
            code = client_error(error, knows_fenced=call.version >= 4)
        except Exception as error:
            logger.warning("producer_id_not_allocated", error=str(error))
            code = coordinator_error_code(error, ErrorCode.coordinator_load_in_progress)
        return {
            "error_code": code,
            "producer_id": producer.producer_id,
            "producer_epoch": producer.epoch,
        }

    async def _initialize(self, body: InitProducerIdRequest) -> ProducerIdentity:
        """Validates the request, and returns the id and epoch that the producer is to use."""
        services = self._services
        expected = ProducerIdentity(body.producer_id, body.producer_epoch)
        # A producer must send both its current id and its epoch, or -1 for both.
        sends_only_one = (body.producer_id == -1) != (body.producer_epoch == -1)
        if body.transactional_id == "" or sends_only_one:
            raise TransactionError(ErrorCode.invalid_request)
        if body.transactional_id is None:
            return ProducerIdentity(await services.producer_ids.allocate(), 0)
        timeout_ms = millis(body.transaction_timeout)
        if not 0 < timeout_ms <= services.transactions.settings.max_timeout_ms:
            raise TransactionError(ErrorCode.invalid_transaction_timeout)
        return await services.transactions.coordinator.initialize(
            body.transactional_id, expected, timeout_ms
        )
