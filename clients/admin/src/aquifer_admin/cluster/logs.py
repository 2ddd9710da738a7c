"""Asks the broker nodes about their local logs."""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress

from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import AquiferError
from aquifer_core.remote_log.local_log import LogDescription, LogQuery

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot


async def describe_logs(
    session: Session,
    snapshot: Snapshot,
    queries: Iterable[tuple[int, LogQuery]],
    *,
    logs_per_request: int,
    retry: bool = True,
) -> list[tuple[int, LogDescription]]:
    """Asks brokers to describe logs, and returns each description with its broker's id.

    `queries` pairs a broker id with a log to ask that broker about. A log is left out if its broker
    does not host it, is down or fails, or has no log service because it runs without remote
    storage.
    """
    by_broker = defaultdict(list)
    for broker_id, query in queries:
        by_broker[broker_id].append(query)

    async def ask(broker: BrokerInfo) -> list[tuple[int, LogDescription]]:
        broker_queries, logs = by_broker[broker.broker_id], []
        with suppress(AquiferError):
            for start in range(0, len(broker_queries), logs_per_request):
                client = session.broker(broker.broker_log_address)
                logs += await client.hosted_logs(
                    broker_queries[start : start + logs_per_request], retry=retry
                )
        return [(broker.broker_id, log) for log in logs]

    reachable = (
        broker for broker in snapshot.brokers if broker.alive and broker.broker_log_address
    )
    return [log for logs in await in_parallel(map(ask, reachable)) for log in logs]


async def crowded_brokers(session: Session, brokers: Iterable[BrokerInfo], topic: str) -> list[int]:
    """Returns the ids of the brokers whose disk for the live topic `topic` is nearly full.

    A broker that has no log of the topic counts if any of its disks is nearly full. A broker that
    cannot be asked does not count.
    """

    async def ask(broker: BrokerInfo) -> list[int]:
        with suppress(AquiferError):
            pages = await session.broker(broker.broker_log_address).list_log_usage(topic=topic)
            return [broker.broker_id] if pages[0].is_disk_nearly_full else []
        return []

    reachable = (broker for broker in brokers if broker.alive and broker.broker_log_address)
    return [broker_id for found in await in_parallel(map(ask, reachable)) for broker_id in found]
