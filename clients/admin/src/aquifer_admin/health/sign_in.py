"""Asks the brokers what keeps clients from signing in, for `aquifer status`."""

from collections.abc import Sequence

from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.convert.health import finding_from_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import BrokerState, State
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import is_unsupported


async def sign_in_findings(session: Session, brokers: Sequence[BrokerState]) -> list[Finding]:
    """Of the serving brokers. One that lacks the RPC has no identity provider."""
    found = await in_parallel(
        _ask(session, broker.broker_id, broker.log_service_address)
        for broker in brokers
        if broker.log_service_address and broker.log_service_state is State.SERVING
    )
    return [finding for of_broker in found for finding in of_broker]


async def _ask(session: Session, broker_id: int, address: str) -> list[Finding]:
    try:
        response = await session.broker(address).list_sign_in_findings()
    except AquiferError as error:
        if is_unsupported(error):
            return []
        cause = f"cannot check the identity provider: {error.message}"
        return [FindingCode.CHECK_SKIPPED.found(f"broker {broker_id}", cause, "")]
    return list(map(finding_from_pb, response.findings))
