"""The delegation token APIs, answered as by a Kafka broker without `delegation.token.secret.key`.

They are advertised because franz-go, and with it Redpanda Console, takes a broker without them for Kafka 1.0.
"""

from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.client import ANONYMOUS
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import HasErrorCode, error_only


async def refuse_token_request[Response: HasErrorCode](call: Call) -> Response:
    """Tokens are disabled, and a client without an identity may not even ask."""
    if call.client.principal in (None, ANONYMOUS):
        return error_only(ErrorCode.delegation_token_request_not_allowed)
    return error_only(ErrorCode.delegation_token_auth_disabled)
