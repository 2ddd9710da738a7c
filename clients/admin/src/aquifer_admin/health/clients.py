"""Asks the serving brokers about their clients' problems, for `aquifer status`.

Those are producers of diskless topics that fall behind, and whatever keeps clients from signing in
or reading. A producer's *window* is the requests that it has in flight, all of which wait for a WAL
upload.
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.text.amounts import as_bytes
from aquifer_rpc.convert.health import finding_from_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.costs.prices import DEFAULT_PRICES, FREE_PUTS_PER_S, MONTH_S
from aquifer_admin.health.processes import BrokerState, State
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Broker

_MAX_LINES: Final = 20
_PUTS_SETTING: Final = "diskless.wal.puts.per.second"
_MAX_PUTS_SETTING: Final = "diskless.wal.max.puts.per.second"
_SOURCE_TASK: Final = re.compile(r"connector-producer-(?P<connector>.+)-\d+")
# The largest round batch that the default `max.request.size` and `max.message.bytes` admit.
_CONNECTOR_BATCH_BYTES: Final = 1_000_000


async def producer_findings(session: Session, brokers: Sequence[BrokerState]) -> list[Finding]:
    """Returns a finding for each producer of diskless topics and each broker on which it falls behind.

    Findings beyond the first `_MAX_LINES` are replaced by one that counts them.
    """

    async def ask(broker: Broker, broker_id: int) -> Iterable[Finding]:
        response = await broker.list_producers_behind()
        return (describe_producer(producer, broker_id) for producer in response.producers)

    findings = await _ask_all(session, brokers, ask, "list the producers that are behind")
    if (more := len(findings) - _MAX_LINES) > 0:
        cause = f"{more} more producers are falling behind"
        remedy = "see the metric aquifer.diskless.behind.time"
        findings[_MAX_LINES:] = [FindingCode.PRODUCER_BEHIND.found("producers", cause, remedy)]
    return findings


async def sign_in_findings(session: Session, brokers: Sequence[BrokerState]) -> list[Finding]:
    """Returns what the brokers have found wrong with their identity providers."""

    async def ask(broker: Broker, _: int) -> Iterable[Finding]:
        return map(finding_from_pb, (await broker.list_sign_in_findings()).findings)

    return await _ask_all(session, brokers, ask, "check the identity provider")


async def read_findings(session: Session, brokers: Sequence[BrokerState]) -> list[Finding]:
    """Returns what keeps a read replica's brokers from reading its source, or consumers from reading in their zone."""

    async def ask(broker: Broker, _: int) -> Iterable[Finding]:
        return map(finding_from_pb, (await broker.list_read_findings()).findings)

    return await _ask_all(session, brokers, ask, "check its reads")


def describe_producer(producer: pb.ProducerBehind, broker_id: int) -> Finding:
    """Says what holds a producer back, and which settings help."""
    if producer.waits_for_each_write:
        return _describe_waiting(producer, broker_id)
    remedy = _client_remedy(producer)
    if producer.broker_setting:
        remedy += (
            f" {producer.broker_setting} limits the broker to {producer.puts_per_second:g} uploads"
            f" a second; a higher {_MAX_PUTS_SETTING} also helps, and costs more PUTs."
        )
    requests = (
        "1 request" if producer.window_requests == 1 else f"{producer.window_requests} requests"
    )
    state = "is falling behind"
    if producer.has_lost_transaction:
        state = "lost a transaction, probably to its timeout, while falling behind"
    rate = ""
    if producer.requests_per_second:
        rate = f" That allows {producer.requests_per_second:.0f} requests a second."
    return FindingCode.PRODUCER_BEHIND.found(
        f"producer {producer.client_id}",
        f'producer "{producer.client_id}" ({producer.principal} at {producer.host}) {state}'
        f" on broker {broker_id}: it sends {as_bytes(producer.window_bytes)} in {requests}, then waits"
        f" for a WAL upload.{rate}",
        remedy,
    )


def _describe_waiting(producer: pb.ProducerBehind, broker_id: int) -> Finding:
    """Returns the finding for a producer that waits for each write before it sends the next.

    It gives the producer's rate, what the uploads cost, and how to avoid the wait.
    """
    # The requests of one window share a WAL upload. `producer.puts_per_second`, in contrast, is the
    # broker's limit on uploads.
    puts_per_s = producer.requests_per_second / max(1, producer.window_requests)
    cause = (
        f'producer "{producer.client_id}" ({producer.principal} at {producer.host}) waits for each write'
        f" on broker {broker_id}, and gets {puts_per_s:.0f} a second there."
    )
    remedy = "Let the application send on without waiting for each result."
    if producer.puts_per_second >= FREE_PUTS_PER_S:
        cause += f" The broker uploads each at once ({_PUTS_SETTING}), but the store and the commit are slow."
        remedy += " `aquifer store check` shows the time of a PUT."
    else:
        cost = DEFAULT_PRICES.of_requests(puts=puts_per_s * MONTH_S, gets=0)
        cause += (
            f" Each needs a WAL upload, which comes to {cost:,.0f} {DEFAULT_PRICES.currency} a "
            "month at a cloud's list price."
        )
        remedy += f" If the store's requests are free, set {_PUTS_SETTING}={FREE_PUTS_PER_S} on the brokers instead."
    if producer.broker_setting:
        remedy += f" {producer.broker_setting} limits the broker to {producer.puts_per_second:g} uploads a second."
    return FindingCode.PRODUCER_BEHIND.found(f"producer {producer.client_id}", cause, remedy)


def _client_remedy(producer: pb.ProducerBehind) -> str:
    """Returns a sentence on which of the producer's settings to change.

    A source task of Kafka Connect, known by its client id, gets its settings from its connector.
    """
    if task := _SOURCE_TASK.fullmatch(producer.client_id):
        # More requests in flight are not advised: a task's producer is not idempotent by default,
        # so they could reorder its records.
        where = f'in the configuration of connector "{task["connector"]}".'
        if producer.client_setting == "max.request.size":
            return f"Raise producer.override.max.request.size {where}"
        # The average request has `window_bytes / window_requests` bytes. If that is over half of
        # the advised batch size, the advised size would not even double it, so no size is named.
        is_over_half_the_advised_size = (
            2 * producer.window_bytes > _CONNECTOR_BATCH_BYTES * producer.window_requests
        )
        if is_over_half_the_advised_size:
            return f"Raise producer.override.batch.size {where}"
        return f"Set producer.override.batch.size={_CONNECTOR_BATCH_BYTES} {where}"
    if producer.client_setting:
        return f"Raise the producer's {producer.client_setting}."
    return "It needs a request for each partition; give it fewer partitions, or use more producers."


async def _ask_all(
    session: Session,
    brokers: Sequence[BrokerState],
    ask: Callable[[Broker, int], Awaitable[Iterable[Finding]]],
    task: str,
) -> list[Finding]:
    """Calls `ask` with the client and id of each serving broker, and returns all the findings.

    A failed call becomes a finding too, which says "cannot `task`".
    """

    async def attempt(broker_id: int, address: str) -> Iterable[Finding]:
        try:
            return await ask(session.broker(address), broker_id)
        except AquiferError as error:
            cause = f"cannot {task}: {error.message}"
            return [FindingCode.CHECK_SKIPPED.found(f"broker {broker_id}", cause, "")]

    answers = await in_parallel(
        attempt(broker.broker_id, broker.log_service_address)
        for broker in brokers
        if broker.log_service_address and broker.log_service_state is State.SERVING
    )
    return [finding for findings in answers for finding in findings]
