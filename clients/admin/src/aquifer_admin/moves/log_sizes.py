"""The sizes of replicas, as their brokers report them."""

from collections.abc import Iterable

from aquifer_core.config.topic import diskless_mode
from aquifer_core.remote_log.local_log import LogQuery

from aquifer_admin.cluster.logs import describe_logs
from aquifer_admin.cluster.lookup import hosted_topics
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

type Replica = tuple[str, int, int]
"""Topic, partition and broker id."""

# Each description lists the log's leader epochs, and a response is limited to 4 MiB.
_LOGS_PER_REQUEST = 500


async def read_log_sizes(
    session: Session, snapshot: Snapshot, replicas: Iterable[Replica]
) -> dict[Replica, int]:
    """Returns the size in bytes of each replica's local log.

    The logs of diskless topics count as 0, since they hold only placeholders. A replica is left out
    if its size is unknown: its broker does not answer, or runs without remote storage and so has no
    log service.
    """
    topics = hosted_topics(snapshot)
    names = {topic.topic_id: name for name, topic in topics.items()}
    sizes: dict[Replica, int] = {}
    queries = []
    for name, number, broker_id in replicas:
        if diskless_mode(topics[name].configs):
            sizes[name, number, broker_id] = 0
        else:
            queries.append((broker_id, LogQuery(topic_id_partition=topics[name].id_of(number))))
    for broker_id, log in await describe_logs(
        session, snapshot, queries, logs_per_request=_LOGS_PER_REQUEST, retry=False
    ):
        where = log.topic_id_partition
        sizes[names[where.topic_id], where.partition, broker_id] = log.local_bytes
    return sizes


def total_size(sizes: Iterable[int | None]) -> int | None:
    """The sum; None if one of them is unknown."""
    total = 0
    for size in sizes:
        if size is None:
            return None
        total += size
    return total
