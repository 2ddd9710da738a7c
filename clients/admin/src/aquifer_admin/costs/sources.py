"""Asks the metadata service and the brokers for the usage of many partitions, in one call each."""

from dataclasses import dataclass, field

from aquifer.broker.v1 import broker_log_service_pb2 as broker_pb2
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb2
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG, TopicState
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import AquiferError

from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot


@dataclass(slots=True, kw_only=True)
class BrokerUsage:
    """One broker's answer.

    Attributes:
        logs: by topic id and partition.
        problem: why there is no answer, with the remedy.
    """

    broker_id: int
    logs: dict[tuple[str, int], broker_pb2.LogUsage] = field(default_factory=dict)
    wal_limits: broker_pb2.WalLimits | None = None
    traffic: broker_pb2.RecentTraffic | None = None
    problem: str | None = None


async def read_broker_usage(session: Session, broker: BrokerInfo, topic: str) -> BrokerUsage:
    """Asks a broker for the sizes of its logs of `topic`, or of all topics if `topic` is empty.

    If the broker cannot answer, the result has only a `problem`; nothing is raised.
    """
    usage = BrokerUsage(broker_id=broker.broker_id)
    if not broker.alive:
        usage.problem = "it is down; see `aquifer status`"
    elif READ_REPLICA_FEATURE in broker.features:
        usage.problem = "it belongs to a read replica, which stores nothing"
    elif not broker.broker_log_address:
        usage.problem = "it reports sizes only with remote.log.storage.enable=true"
    else:
        client = session.broker(broker.broker_log_address)
        try:
            async with client.list_log_usage.open(topic=topic) as pages:
                async for page in pages:
                    usage.logs |= {(log.topic_id, log.partition): log for log in page.logs}
                    usage.wal_limits = page.wal_limits if page.HasField("wal_limits") else None
                    if page.HasField("traffic"):
                        usage.traffic = page.traffic
        except AquiferError as error:
            return BrokerUsage(broker_id=broker.broker_id, problem=error.message)
    return usage


def uses_metadata_topic(snapshot: Snapshot) -> bool:
    """Whether the broker nodes keep their segment metadata in a topic, so that PostgreSQL lacks it."""
    in_postgresql = (TopicState.RETIRED, TopicState.EXPORTING)
    states = (topic.configs.get(STATE_CONFIG, TopicState.RETIRED) for topic in snapshot.topics)
    return any(state not in in_postgresql for state in states)


async def read_remote_usage(session: Session, topic: str) -> list[store_pb2.RemoteUsage]:
    """The segment totals of all topics with a name (empty: any), in any cluster."""
    async with session.metadata.list_remote_usage.open(topic=topic) as pages:
        return [partition async for page in pages for partition in page.partitions]
