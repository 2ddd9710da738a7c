"""What the console's pages show of groups.

The work for one page is bounded, however many groups and partitions there are: lag is measured in
at most `CONSOLE_LAG_PARTITIONS.most` partitions. A group whose partitions were not all measured is
*too large*, and has no total lag.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import groupby, islice
from typing import Final

from aquifer_core.bounds.console import CONSOLE_LAG_PARTITIONS
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError

from aquifer_admin.kafka.cluster import PartitionKey, by_topic
from aquifer_admin.kafka.failures import whole
from aquifer_admin.kafka.groups import Group, Member, PartitionLag, total_lag
from aquifer_admin.views.groups import Groups, MeasuredGroup
from aquifer_admin.web.paging import Page, numbered_page

_PARTITIONS_PER_PAGE: Final = 50
_MAX_NAMED_TOPICS: Final = 3
_MAX_NAMED_RANGES: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupRow:
    """A group in one line. An empty text or None is unknown.

    Attributes:
        topics: the first few of `topic_count`.
        is_too_large: it has too many partitions for their lag to be summed.
        refusal: why the brokers did not describe it, if its offsets come from the metadata service.
        error: why the group or its lag cannot be read.
    """

    group_id: str
    kind: str = ""
    state: str = ""
    members: int | None = None
    partitions: int | None = None
    topics: Sequence[str] = ()
    topic_count: int = 0
    lag: int | None = None
    is_too_large: bool = False
    refusal: AquiferError | None = None
    error: AquiferError | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionRow:
    """A group's offset and lag in a partition, and the members that are assigned the partition.

    Only a share group has several such members.
    """

    place: PartitionLag
    holders: Sequence[Member]


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupDetail:
    """A group, and one page of its partitions: those furthest behind first, unless it is too large."""

    summary: GroupRow
    members: Sequence[Member] | None
    partitions: Page[PartitionRow]


async def read_rows(groups: Groups, ids: Sequence[str]) -> list[GroupRow]:
    """Returns a row for each group on one page of the list.

    A group that was deleted since it was listed is left out.
    """
    results = await groups.read(ids, _of_smallest_groups) if ids else {}
    rows = []
    for group_id in ids:
        result = results[group_id]
        if isinstance(result, MeasuredGroup):
            rows.append(_row(result, result.group.partitions))
        elif not isinstance(result, RemoteResourceNotFoundError):
            rows.append(GroupRow(group_id=group_id, error=result))
    return rows


async def read_detail(groups: Groups, group_id: str, search: str, number: int) -> GroupDetail:
    """Reads a group, with page `number` of its partitions in the topics whose names contain `search`.

    The partitions furthest behind come first. If too many match to measure them all, they stay
    unsorted, and lag is measured only for the page.

    Raises:
        RemoteResourceNotFoundError: there is no such group.
    """

    def matching(group: Group) -> list[PartitionKey]:
        wanted = search.casefold()
        return [(topic, index) for topic, index in group.partitions if wanted in topic.casefold()]

    def choose(found: Sequence[Group]) -> Sequence[PartitionKey]:
        """Returns the partitions to measure: all that match, or the page's if they are too many."""
        keys = [key for group in found for key in matching(group)]
        fits = len(keys) <= CONSOLE_LAG_PARTITIONS.most
        return keys if fits else numbered_page(keys, _PARTITIONS_PER_PAGE, number).rows

    measured = whole(await groups.read([group_id], choose))[group_id]
    keys = matching(measured.group)
    summary = _row(measured, keys)
    lags = {(lag.topic, lag.partition): lag for lag in measured.lags}
    if not summary.is_too_large:
        keys.sort(key=lambda key: -(lags[key].lag or 0))
    page = numbered_page(keys, _PARTITIONS_PER_PAGE, number)
    shown = set(page.rows)
    holders = defaultdict(list)  # The members that each shown partition is assigned to.
    for member in measured.group.members or ():
        for key in shown.intersection(member.partitions):
            holders[key].append(member)
    rows = [PartitionRow(place=lags[key], holders=holders[key]) for key in page.rows]
    return GroupDetail(summary=summary, members=measured.group.members, partitions=page.of(rows))


def assignment_text(partitions: Iterable[PartitionKey]) -> str:
    """Abridges a member's partitions, such as `clicks 1; orders 0-3, 7`."""
    topics = by_topic(partitions)
    named = [
        f"{name} {_ranges(numbers)}" for name, numbers in islice(topics.items(), _MAX_NAMED_TOPICS)
    ]
    return "; ".join([*named, "..."] if len(topics) > len(named) else named)


def _ranges(numbers: Sequence[int]) -> str:
    """Formats ascending numbers as ranges, such as `0-3, 7`, and ends with `...` if there are too many."""
    # Consecutive numbers have the same difference from their index.
    runs = groupby(enumerate(numbers), lambda indexed: indexed[1] - indexed[0])
    texts = []
    for _, run in islice(runs, _MAX_NAMED_RANGES + 1):
        first, *others = (number for _, number in run)
        texts.append(f"{first}-{others[-1]}" if others else str(first))
    return ", ".join([*texts[:-1], "..."] if len(texts) > _MAX_NAMED_RANGES else texts)


def _of_smallest_groups(groups: Sequence[Group]) -> set[PartitionKey]:
    """Chooses the partitions to measure: those of as many whole groups as the limit allows, smallest first."""
    chosen: set[PartitionKey] = set()
    for keys in sorted((group.partitions for group in groups), key=len):
        if len(joined := chosen.union(keys)) <= CONSOLE_LAG_PARTITIONS.most:
            chosen = joined
    return chosen


def _row(measured: MeasuredGroup, keys: Sequence[PartitionKey]) -> GroupRow:
    """Summarizes a group over the partitions `keys`. It has a total lag only if all of them were measured."""
    group, topics = measured.group, list(dict.fromkeys(name for name, _ in keys))
    row = GroupRow(
        group_id=group.group_id,
        kind=group.kind,
        state=group.state,
        members=None if group.members is None else len(group.members),
        partitions=len(keys),
        topics=topics[:_MAX_NAMED_TOPICS],
        topic_count=len(topics),
        refusal=measured.refusal,
        error=next((lag.error for lag in measured.lags if lag.error), None),
    )
    if len(measured.lags) < len(keys):
        return replace(row, is_too_large=True)
    return replace(row, lag=total_lag(measured.lags))
