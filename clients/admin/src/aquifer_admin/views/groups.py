"""Reads a few groups at a time, of the broker nodes or of Apache Kafka.

A *position* is a group's offset in one partition. A *refusal* is the error, of any kind, that kept
the brokers from describing a group.
"""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, Protocol

from aquifer_client.kafka.router import Results
from aquifer_core.errors import (
    AquiferError,
    PreconditionError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.remote_log.local_log import LogDescription, LogQuery

from aquifer_admin.apache.asking import connect_to_apache
from aquifer_admin.cluster.logs import describe_logs
from aquifer_admin.cluster.lookup import has_broker_nodes, in_parallel
from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, connect
from aquifer_admin.kafka.groups import (
    SHARE,
    Group,
    PartitionLag,
    list_group_ids,
    measure_lag,
    no_such_group,
    read_groups,
)
from aquifer_admin.kafka.positions import GroupOffset, group_positions, stored_group_ids
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

type Choice = Callable[[Sequence[Group]], Collection[PartitionKey]]
"""Chooses the partitions in which the lag of some groups is measured."""

_RETRY_S: Final = 2.0
"""How long a leader or coordinator is waited for. One that is missing must not hold up the other groups."""
_LOGS_PER_REQUEST: Final = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class MeasuredGroup:
    """A group and its lag in the chosen partitions.

    Attributes:
        refusal: why the brokers did not describe it. Its offsets then come from the metadata service, and its
            members and state are unknown.
    """

    group: Group
    lags: Sequence[PartitionLag]
    refusal: AquiferError | None = None


class Groups(Protocol):
    """The classic, consumer and share groups of one cluster."""

    async def ids(self) -> list[str]:
        """Lists the group ids in order."""

    async def read(self, ids: Sequence[str], choose: Choice) -> Results[str, MeasuredGroup]:
        """Reads some groups. Each has its result or its error, as in `read_groups`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupClusters:
    """The clusters that share the services. At least one is present."""

    nodes: Groups | None
    apache_kafka: Groups | None


async def find_group_clusters(session: Session, snapshot: Snapshot) -> GroupClusters:
    """Returns readers of the groups of the broker nodes and of Apache Kafka, for those that exist.

    Apache Kafka is taken to exist if its brokers report to the metadata service, or if
    `--bootstrap` is given and does not lead to the broker nodes. If neither kind of cluster is
    found, the broker nodes are assumed.

    Raises:
        AquiferError: the metadata service failed.
    """
    options = session.options.kafka
    settings = ClientSettings.read(options.bootstrap, options.command_config, options.properties)
    apache = _ApacheGroups(session, snapshot)
    if not has_broker_nodes(snapshot):
        if settings.bootstrap or await session.metadata.kafka_reports():
            return GroupClusters(nodes=None, apache_kafka=apache)
    elif await _bootstrap_is_apache_kafka(session, snapshot):
        # The login in `settings` is for Apache Kafka, and must not be sent to the broker nodes.
        nodes = _NodeGroups(session, snapshot, ClientSettings())
        return GroupClusters(nodes=nodes, apache_kafka=apache)
    return GroupClusters(
        nodes=_NodeGroups(session, snapshot, settings),
        apache_kafka=apache if await session.metadata.kafka_reports() else None,
    )


async def _bootstrap_is_apache_kafka(session: Session, snapshot: Snapshot) -> bool:
    """Whether `--bootstrap` is given, and is not known to lead to the broker nodes."""
    try:
        async with connect_to_apache(session, snapshot) as cluster:
            return cluster is not None
    except AquiferError:
        return True


class _ApacheGroups:
    """The groups that the user of `--bootstrap` may describe."""

    def __init__(self, session: Session, nodes: Snapshot) -> None:
        self._session = session
        self._nodes = nodes

    async def ids(self) -> list[str]:
        async with self._connect() as cluster:
            return await list_group_ids(cluster)

    async def read(self, ids: Sequence[str], choose: Choice) -> Results[str, MeasuredGroup]:
        async with self._connect() as cluster:
            return await _ask_brokers(cluster, ids, choose)

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[KafkaCluster]:
        async with connect_to_apache(self._session, self._nodes) as cluster:
            if cluster is None:
                raise PreconditionError(
                    "only Apache Kafka's brokers know its groups; start the console with"
                    " --bootstrap HOST:PORT, and with --command-config if they need a login"
                )
            yield cluster


class _NodeGroups:
    """The groups of the broker nodes.

    If the brokers do not describe a group, its offsets come from the metadata service, where any
    viewer may read them.
    """

    def __init__(self, session: Session, snapshot: Snapshot, settings: ClientSettings) -> None:
        self._session = session
        self._snapshot = snapshot
        self._settings = settings

    async def ids(self) -> list[str]:
        return await stored_group_ids(self._session.metadata)

    async def read(self, ids: Sequence[str], choose: Choice) -> Results[str, MeasuredGroup]:
        """Asks the brokers for the groups, and the metadata service for those that the brokers fail to describe.

        `choose` selects the partitions whose lag is measured. Each id has its group or an error.
        """
        found: Results[str, MeasuredGroup]
        try:
            async with connect(self._session, self._settings, self._snapshot) as cluster:
                found = await _ask_brokers(cluster, ids, choose)
        except AquiferError as error:
            found = dict.fromkeys(ids, error)
        refusals = {
            group_id: result
            for group_id, result in found.items()
            if not isinstance(result, MeasuredGroup | RemoteResourceNotFoundError)
        }
        if not refusals:
            return found
        return found | await self._read_from_metadata(refusals, choose)

    async def _read_from_metadata(
        self, refusals: Mapping[str, AquiferError], choose: Choice
    ) -> Results[str, MeasuredGroup]:
        """Builds the groups in `refusals` from their offsets in the metadata service.

        `refusals` has the brokers' error by group id. Lag is measured in the partitions that
        `choose` selects. A group that does not exist gets a not-found error.
        """
        topic_names = {str(topic.topic_id): topic.name for topic in self._snapshot.topics}
        positions_per_group = await in_parallel(
            group_positions(self._session.metadata, group_id, topic_names) for group_id in refusals
        )
        groups = list(map(_group_from_positions, refusals, positions_per_group, strict=True))
        # A group with offsets certainly exists. The list of all groups is read only if some group
        # has no offsets.
        existing_ids = refusals.keys() if all(positions_per_group) else set(await self.ids())
        measured_partitions = set(choose(groups))
        logs = await self._describe_leader_logs(measured_partitions)
        results: Results[str, MeasuredGroup] = {}
        for group, positions in zip(groups, positions_per_group, strict=True):
            group_id = group.group_id
            if group_id not in existing_ids:
                results[group_id] = no_such_group(group_id)
                continue
            lags = [
                _lag(position, logs.get((position.topic, position.partition)))
                for position in positions
                if (position.topic, position.partition) in measured_partitions
            ]
            results[group_id] = MeasuredGroup(group=group, lags=lags, refusal=refusals[group_id])
        return results

    async def _describe_leader_logs(
        self, keys: set[PartitionKey]
    ) -> dict[PartitionKey, LogDescription]:
        """Asks the partitions' leaders to describe their logs, and returns the answers that arrive."""
        names = {name for name, _ in keys}
        queries = (
            (info.leader, LogQuery(topic_id_partition=topic.id_of(info.partition)))
            for topic in self._snapshot.topics
            if topic.name in names
            for info in topic.partitions
            if (topic.name, info.partition) in keys
        )
        answers = await describe_logs(
            self._session, self._snapshot, queries, logs_per_request=_LOGS_PER_REQUEST, retry=False
        )
        return {
            (log.topic_id_partition.topic, log.topic_id_partition.partition): log
            for _, log in answers
        }


async def _ask_brokers(
    cluster: KafkaCluster, ids: Sequence[str], choose: Choice
) -> Results[str, MeasuredGroup]:
    """Reads groups from the brokers, and measures their lag in the partitions that `choose` selects."""
    cluster.timeout_s = min(cluster.timeout_s, _RETRY_S)
    results = await read_groups(cluster, ids)
    groups = [result for result in results.values() if isinstance(result, Group)]
    lags = await measure_lag(cluster, groups, only=choose(groups))
    return {
        group_id: MeasuredGroup(group=result, lags=lags[group_id])
        if isinstance(result, Group)
        else result
        for group_id, result in results.items()
    }


def _group_from_positions(group_id: str, positions: Sequence[GroupOffset]) -> Group:
    """Builds a group of which only the offsets are known.

    The metadata service does not tell a classic group from a consumer group, so the kind is empty
    unless it is a share group.
    """
    return Group(
        group_id=group_id,
        kind=SHARE if any(position.is_share for position in positions) else "",
        state="",
        members=None,
        offsets={(position.topic, position.partition): position.offset for position in positions},
    )


def _lag(position: GroupOffset, log: LogDescription | None) -> PartitionLag:
    """Returns a group's lag in one partition, or an error in its place if no leader described the `log`."""
    no_leader_message = (
        f"no leader reports {position.topic}-{position.partition}; see `aquifer status`"
    )
    return PartitionLag(
        topic=position.topic,
        partition=position.partition,
        offset=position.offset,
        log_start_offset=log.log_start_offset if log else None,
        log_end_offset=log.high_watermark if log else None,
        lag=position.lag(log.high_watermark) if log else None,
        error=None if log else UnavailableError(no_leader_message),
    )
