"""Reads classic, consumer and share groups from the brokers, with their members, offsets and lag.

A call about several groups returns `Results`: a dict with a value or an `AquiferError` for each
group id. A request for one type of group answers with a code in `_OTHER_TYPE` for a group of
another type.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final, NamedTuple

from aquifer_client.kafka.brokers import Address, UnsupportedError
from aquifer_client.kafka.reads import EARLIEST, LATEST
from aquifer_client.kafka.router import Results
from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from confluent_kafka import KafkaError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, by_topic, group_subject
from aquifer_admin.kafka.failures import extended, refusal, whole
from aquifer_admin.output.progress import Progress, unobserved

SHARE: Final = "share"

_GROUPS_AT_ONCE: Final = 200
_OTHER_TYPE: Final = (KafkaError.GROUP_ID_NOT_FOUND, KafkaError.UNSUPPORTED_VERSION)
_OFFSET_REQUESTS: Final = (("offset_fetch", False), ("describe_share_group_offsets", True))
_DESCRIPTIONS: Final = (
    ("consumer", "consumer_group_describe", "group_ids"),
    ("classic", "describe_groups", "groups"),
    (SHARE, "share_group_describe", "group_ids"),
)
"""Classic comes second, because DescribeGroups can take another type's offsets for a classic group."""


class CommitDetails(NamedTuple):
    """What a consumer has committed beside an offset."""

    leader_epoch: int = -1
    metadata: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """A member of a group, and the partitions that it holds."""

    member_id: str
    instance_id: str | None
    client_id: str
    host: str
    partitions: tuple[PartitionKey, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    """A group with its members and offsets.

    Attributes:
        kind: `classic`, `consumer` or `share`, or another type of Apache Kafka.
        members: None for another type.
        offsets: committed offsets, or a share group's start offsets.
        share_lags: where the broker reports them; they omit records that are finished out of order.
        details: of the committed offsets.
    """

    group_id: str
    kind: str
    state: str
    members: tuple[Member, ...] | None
    offsets: Mapping[PartitionKey, int] = field(default_factory=dict)
    share_lags: Mapping[PartitionKey, int] = field(default_factory=dict)
    details: Mapping[PartitionKey, CommitDetails] = field(default_factory=dict)

    @property
    def partitions(self) -> list[PartitionKey]:
        """The partitions that have an offset or a member, in order."""
        held = (key for member in self.members or () for key in member.partitions)
        return sorted({*self.offsets, *held})

    @property
    def is_active(self) -> bool:
        """Whether the group has members, which would overwrite a changed offset."""
        return self.state != "Empty" if self.members is None else bool(self.members)


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionLag:
    """A group's place in a partition. None is absent or unknown.

    Attributes:
        log_end_offset: the high watermark.
        lag: in offsets, which include transaction markers and deleted records.
        error: why the log's offsets are unknown.
    """

    topic: str
    partition: int
    offset: int | None
    log_start_offset: int | None
    log_end_offset: int | None
    lag: int | None
    error: AquiferError | None


def new_group(group_id: str, *, is_share: bool = False) -> Group:
    """The group that `write_offsets` creates."""
    kind = SHARE if is_share else "classic"
    return Group(group_id=group_id, kind=kind, state="Empty", members=())


def no_such_group(group_id: str) -> RemoteResourceNotFoundError:
    """The error for a group that does not exist."""
    return RemoteResourceNotFoundError(
        f"{group_subject(group_id)} does not exist; see `aquifer groups list`",
        reason=ErrorReason.GROUP_NOT_FOUND,
    )


async def list_group_ids(cluster: KafkaCluster) -> list[str]:
    """Returns the ids of the groups on all brokers, sorted."""

    async def ask(broker: Address) -> list[str]:
        return list(await _listing(cluster, broker))

    async def attempt(_: list[None]) -> Results[None, list[list[str]]]:
        # Groups move when a broker leaves, so each attempt refreshes the list of brokers and asks
        # them all. To `retrying`, the whole listing is therefore one item, with the key None.
        await cluster.topics(())
        return {None: await in_parallel(map(ask, cluster.brokers.values()))}

    listings = whole(await cluster.retrying([None], attempt))[None]
    return sorted({group for listing in listings for group in listing})


async def read_groups(
    cluster: KafkaCluster, group_ids: Collection[str], advance: Callable[[int], None] | None = None
) -> Results[str, Group]:
    """Reads groups. Each has its result or its error, which is `RemoteResourceNotFoundError` if it does not exist.

    Args:
        advance: called with the number of groups that were just read.
    """
    results: Results[str, Group] = {}
    ids = list(dict.fromkeys(group_ids))
    for start in range(0, len(ids), _GROUPS_AT_ONCE):
        batch = ids[start : start + _GROUPS_AT_ONCE]
        results |= await cluster.at_coordinators(batch, partial(_read, cluster))
        if advance:
            advance(len(batch))
    return results


async def read_offsets(cluster: KafkaCluster, group_ids: Sequence[str]) -> Results[str, Group]:
    """Reads only the offsets of groups, which needs no permission on the topics of their members.

    Each group is first asked for its committed offsets. If it has none, it is asked for the start
    offsets of a share group. A group that does not exist is returned as an empty group.
    """

    async def ask(coordinator: Address, ids: list[str]) -> Results[str, Group]:
        found: Results[str, Group] = {group_id: new_group(group_id) for group_id in ids}
        for request, is_share in _OFFSET_REQUESTS:
            still_empty = [
                {"group_id": group_id, "topics": None}
                for group_id in ids
                if found[group_id] == new_group(group_id)
            ]
            if not still_empty:
                break
            try:
                response = await cluster.ask(coordinator, request, groups=still_empty)
            except UnsupportedError:
                if is_share:  # This broker has no share groups.
                    break
                raise
            for row in response.groups:
                if row.error_code in _OTHER_TYPE:
                    continue
                if row.error_code or row.topics:
                    found[row.group_id] = _with_offsets(
                        new_group(row.group_id, is_share=is_share), row
                    )
        return found

    results: Results[str, Group] = {}
    for start in range(0, len(group_ids), _GROUPS_AT_ONCE):
        results |= await cluster.at_coordinators(group_ids[start : start + _GROUPS_AT_ONCE], ask)
    return results


async def read_all_groups(
    cluster: KafkaCluster, progress: Progress = unobserved
) -> tuple[list[Group], list[AquiferError]]:
    """The groups in order, and the errors of those that cannot be read."""
    ids = await list_group_ids(cluster)
    results = (await read_groups(cluster, ids, progress("reading groups", len(ids)))).values()
    # A group can be deleted after it was listed.
    failed = (result for result in results if not isinstance(result, Group))
    errors = [error for error in failed if not isinstance(error, RemoteResourceNotFoundError)]
    return [result for result in results if isinstance(result, Group)], errors


async def measure_lag(
    cluster: KafkaCluster,
    groups: Collection[Group],
    topic: str | None = None,
    *,
    only: Collection[PartitionKey] | None = None,
) -> dict[str, list[PartitionLag]]:
    """Returns each group's lag in the partitions where it has an offset or a member, by group id.

    `topic` and `only` restrict the partitions. A partition without a leader has an error and no
    lag.
    """
    keys = {key for group in groups for key in group.partitions}
    if topic is not None:
        keys = {(name, number) for name, number in keys if name == topic}
    if only is not None:
        keys.intersection_update(only)
    starts, ends = await in_parallel(cluster.offsets(keys, end) for end in (EARLIEST, LATEST))

    def measured(group: Group, key: PartitionKey) -> PartitionLag:
        """Returns a group's lag in one partition. A lag that the broker reports is preferred."""
        offset = group.offsets.get(key)
        start, end = starts[key], ends[key]  # Each is an offset or an error.
        lag = group.share_lags.get(key)
        if lag is None and offset is not None and isinstance(end, int):
            lag = max(0, end - offset)
        return PartitionLag(
            topic=key[0],
            partition=key[1],
            offset=offset,
            log_start_offset=start if isinstance(start, int) else None,
            log_end_offset=end if isinstance(end, int) else None,
            lag=lag,
            error=next(
                (result for result in (end, start) if isinstance(result, AquiferError)), None
            ),
        )

    return {
        group.group_id: [measured(group, key) for key in group.partitions if key in keys]
        for group in groups
    }


def total_lag(partitions: Collection[PartitionLag]) -> int | None:
    """Sums a group's lag; None if it has no offset, or the lag of one is unknown."""
    lags = [partition.lag for partition in partitions if partition.offset is not None]
    return None if not lags or None in lags else sum(filter(None, lags))


async def write_offsets(
    cluster: KafkaCluster,
    group: Group,
    offsets: Mapping[PartitionKey, int],
    details: Mapping[PartitionKey, CommitDetails] | None = None,
) -> None:
    """Sets offsets of a group without members, and creates the group if necessary. Idempotent.

    Raises:
        AquiferError: an offset was refused. The message says how many others were set, if any.
    """
    is_share = group.kind == SHARE

    async def ask(coordinator: Address, _: list[str]) -> Results[str, None]:
        send = _alter_start_offsets if is_share else partial(_commit, details=details or {})
        codes = await send(cluster, coordinator, group.group_id, offsets)
        if refused := [code for code in codes if code]:
            error = refusal(group_subject(group.group_id), refused[0])
            changed = len(codes) - len(refused)
            raise extended(error, f"{changed} other offsets were set") if changed else error
        return {group.group_id: None}

    whole(await cluster.at_coordinators([group.group_id], ask))


async def _commit(
    cluster: KafkaCluster,
    coordinator: Address,
    group_id: str,
    offsets: Mapping[PartitionKey, int],
    *,
    details: Mapping[PartitionKey, CommitDetails],
) -> list[Any]:
    """Sends OffsetCommit from outside the group, and returns each partition's error code."""

    def partition_entry(name: str, number: int) -> dict[str, Any]:
        commit = details.get((name, number), CommitDetails())
        return {
            "partition_index": number,
            "committed_offset": offsets[name, number],
            "committed_leader_epoch": commit.leader_epoch,
            "committed_metadata": commit.metadata,
        }

    topics = [
        {"name": name, "partitions": [partition_entry(name, number) for number in numbers]}
        for name, numbers in by_topic(offsets).items()
    ]
    response = await cluster.ask(
        coordinator, "offset_commit", group_id=group_id, member_id="", topics=topics
    )
    return [partition.error_code for topic in response.topics for partition in topic.partitions]


async def _alter_start_offsets(
    cluster: KafkaCluster, coordinator: Address, group_id: str, offsets: Mapping[PartitionKey, int]
) -> list[Any]:
    """Sets a share group's start offsets, and returns each partition's error code."""
    topics = [
        {
            "topic_name": name,
            "partitions": [
                {"partition_index": n, "start_offset": offsets[name, n]} for n in numbers
            ],
        }
        for name, numbers in by_topic(offsets).items()
    ]
    response = await cluster.ask(
        coordinator, "alter_share_group_offsets", group_id=group_id, topics=topics
    )
    if response.error_code:
        raise refusal(group_subject(group_id), response.error_code, response.error_message)
    return [partition.error_code for topic in response.responses for partition in topic.partitions]


async def _listing(cluster: KafkaCluster, broker: Address) -> dict[str, Any]:
    response = await cluster.ask(broker, "list_groups")
    if response.error_code:
        raise refusal("listing groups", response.error_code)
    return {group.group_id: group for group in response.groups}


async def _read(cluster: KafkaCluster, coordinator: Address, ids: list[str]) -> Results[str, Group]:
    """Describes the groups `ids` at their coordinator, and adds each group's offsets."""
    results = await _describe(cluster, coordinator, ids)
    groups = {group_id: result for group_id, result in results.items() if isinstance(result, Group)}
    # One request reads the offsets of share groups, and another reads those of all other groups.
    for request, is_for_share_groups in _OFFSET_REQUESTS:
        wanted = [
            {"group_id": group_id, "topics": None}  # None asks for all topics.
            for group_id, group in groups.items()
            if (group.kind == SHARE) == is_for_share_groups
        ]
        if wanted:
            response = await cluster.ask(coordinator, request, groups=wanted)
            for row in response.groups:
                results[row.group_id] = _with_offsets(groups[row.group_id], row)
    return results


async def _describe(
    cluster: KafkaCluster, coordinator: Address, ids: list[str]
) -> Results[str, Group]:
    """Describes the groups `ids` at their coordinator, without their offsets.

    Each type of group has its own request, which answers "not found" for the other types, so the
    requests are tried in turn. A group that none describes is looked up in the coordinator's
    listing.
    """
    results: Results[str, Group] = {}
    for kind, request, ids_field in _DESCRIPTIONS:
        if not (remaining := tuple(group_id for group_id in ids if group_id not in results)):
            return results
        fields = {ids_field: remaining, "include_authorized_operations": False}
        try:
            response = await cluster.ask(coordinator, request, **fields)
        except UnsupportedError:
            continue
        for group in response.groups:
            if group.error_code in _OTHER_TYPE:
                continue
            if group.error_code:
                results[group.group_id] = refusal(group_subject(group.group_id), group.error_code)
            elif group.group_state != "Dead":  # Older brokers report an unknown group as dead.
                results[group.group_id] = _group(kind, group)
    if remaining := tuple(group_id for group_id in ids if group_id not in results):
        listed = await _listing(cluster, coordinator)
        results |= {
            group_id: _undescribed(group_id, listed.get(group_id)) for group_id in remaining
        }
    return results


def _undescribed(group_id: str, listed: Any) -> Group | AquiferError:
    """Builds a group of an unknown type from its entry in ListGroups; without one, it does not exist."""
    if listed is None:
        return no_such_group(group_id)
    kind = getattr(listed, "group_type", "classic").lower()
    return Group(group_id=group_id, kind=kind, state=listed.group_state, members=None)


def _group(kind: str, described: Any) -> Group:
    """Converts the description of a `classic`, `consumer` or `share` group, with its members."""
    from aquifer_client.kafka.assignments import assigned_partitions  # noqa: PLC0415

    def partitions_of(member: Any) -> Iterable[PartitionKey]:
        if kind != "classic":
            topics = member.assignment.topic_partitions
            return ((topic.topic_name, number) for topic in topics for number in topic.partitions)
        # Kafka Connect and others use classic groups with assignments of their own.
        is_consumer = described.protocol_type == "consumer"
        return assigned_partitions(member.member_assignment) if is_consumer else ()

    members = (
        Member(
            member_id=member.member_id,
            instance_id=getattr(member, "group_instance_id", getattr(member, "instance_id", None)),
            client_id=member.client_id,
            host=member.client_host.removeprefix("/"),
            partitions=tuple(sorted(partitions_of(member))),
        )
        for member in sorted(
            described.members, key=lambda member: (member.client_id, member.member_id)
        )
    )
    return Group(
        group_id=described.group_id, kind=kind, state=described.group_state, members=tuple(members)
    )


def _with_offsets(group: Group, fetched: Any) -> Group | AquiferError:
    """Returns `group` with the offsets in its entry of a response, or the first error in that entry.

    The response is that of OffsetFetch, or of DescribeShareGroupOffsets for a share group. A
    negative offset or lag means that there is none.
    """
    if fetched.error_code:
        return refusal(group_subject(group.group_id), fetched.error_code)
    is_share = group.kind == SHARE
    offsets, lags, details = {}, {}, {}
    for topic in fetched.topics:
        for partition in topic.partitions:
            if partition.error_code:
                return refusal(group_subject(group.group_id), partition.error_code)
            key = (topic.topic_name if is_share else topic.name, partition.partition_index)
            offset = partition.start_offset if is_share else partition.committed_offset
            if offset >= 0:
                offsets[key] = offset
                if not is_share:
                    details[key] = CommitDetails(
                        partition.committed_leader_epoch, partition.metadata or ""
                    )
                if getattr(partition, "lag", -1) >= 0:
                    lags[key] = partition.lag
    return replace(group, offsets=offsets, share_lags=lags, details=details)
