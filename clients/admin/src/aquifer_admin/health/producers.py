"""Finds producers of diskless topics that are falling behind, for `aquifer status`."""

from collections.abc import Sequence
from typing import Final

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_bytes

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import BrokerState, State
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import is_unsupported

_MAX_LINES: Final = 20
_CAP: Final = "diskless.wal.max.puts.per.second"


async def producer_findings(session: Session, brokers: Sequence[BrokerState]) -> list[Finding]:
    """One for each producer and broker."""
    found = await in_parallel(
        _warnings(session, broker.broker_id, broker.log_service_address)
        for broker in brokers
        if broker.log_service_address and broker.log_service_state is State.SERVING
    )
    lines = [line for lines in found for line in lines]
    if (more := len(lines) - _MAX_LINES) > 0:
        lines[_MAX_LINES:] = [
            FindingCode.PRODUCER_BEHIND.found(
                "producers",
                f"{more} more producers are falling behind",
                "see the metric aquifer.diskless.behind.time",
            )
        ]
    return lines


def describe_producer(producer: pb.ProducerBehind, broker_id: int) -> Finding:
    """What holds a producer back, and the settings that help."""
    remedy = (
        f"Raise the producer's {producer.client_setting}."
        if producer.client_setting
        else "It needs a request for each partition; give it fewer partitions, or use more producers."
    )
    if producer.broker_setting:
        remedy += (
            f" {producer.broker_setting} limits the broker to {producer.puts_per_second:g} uploads"
            f" a second; a higher {_CAP} also helps, and costs more PUTs."
        )
    requests = (
        "1 request" if producer.window_requests == 1 else f"{producer.window_requests} requests"
    )
    return FindingCode.PRODUCER_BEHIND.found(
        f"producer {producer.client_id}",
        f'producer "{producer.client_id}" ({producer.principal} at {producer.host}) is falling behind'
        f" on broker {broker_id}: it sends {as_bytes(producer.window_bytes)} in {requests}, then waits"
        " for a WAL upload.",
        remedy,
    )


async def _warnings(session: Session, broker_id: int, address: str) -> list[Finding]:
    try:
        response = await session.broker(address).list_producers_behind()
    except AquiferError as error:
        cause = f"cannot list the producers that are behind: {error.message}"
        return (
            []
            if is_unsupported(error)
            else [FindingCode.CHECK_SKIPPED.found(f"broker {broker_id}", cause, "")]
        )
    return [describe_producer(producer, broker_id) for producer in response.producers]
