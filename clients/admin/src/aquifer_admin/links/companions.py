"""Compares what a link copies beside the records: topic configs and group offsets.

A link copies topics from a source cluster to this cluster, which is called `target` or "here".
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from aquifer_client.kafka.probes import hides_groups
from aquifer_client.kafka.reads import TOPIC_RESOURCE, describe_configs
from aquifer_client.kafka.router import Results
from aquifer_core.cluster_metadata.links import STORAGE_CONFIGS, equivalent_configs
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_core.text.escaping import shortened

from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey
from aquifer_admin.kafka.failures import refusal
from aquifer_admin.kafka.groups import Group, list_group_ids, new_group, read_groups, read_offsets

_SET_ON_TOPIC: Final = 1
_AT_ONCE: Final = 100
_POLL_S: Final = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class Mismatch:
    """What differs in a topic's configs, in a group's offsets, or in an ACL or a quota.

    Attributes:
        subject: The topic, the group or the user.
        is_expected: The subject is not meant to match the source, such as a group in use here.
    """

    subject: str
    difference: str
    is_expected: bool = False


async def compare_configs(
    source: KafkaCluster, target: KafkaCluster, names: Sequence[str]
) -> list[Mismatch]:
    """Returns a mismatch for each config of the named topics that differs between the clusters.

    It compares the effective values of the configs that both clusters have and that at least one
    sets on the topic itself.
    """
    mismatches = []
    for start in range(0, len(names), _AT_ONCE):
        batch = names[start : start + _AT_ONCE]
        at_source, at_target = await _configs(source, batch), await _configs(target, batch)
        for name in batch:
            if code := at_source[name].error_code or at_target[name].error_code:
                texts = [refusal("they cannot be read", code).message]
            else:
                texts = _config_differences(at_source[name].configs, at_target[name].configs)
            mismatches += [Mismatch(subject=name, difference=text) for text in texts]
    return mismatches


class GroupComparison:
    """Compares the groups' offsets in some topics between the source and the target.

    Call `read_source` early, so that the link has time to copy the offsets that it reads. They are
    kept in `_source_offsets`, by group. `_not_compared` has a mismatch for each group that cannot
    be compared. `has_group` tells whether the link copies a group.

    Attributes:
        count: The number of the source's groups with an offset in the topics.
    """

    def __init__(self, topics: Collection[str], has_group: Callable[[str], bool]) -> None:
        self.count = 0
        self._topics = frozenset(topics)
        self._is_linked_group = has_group
        self._source_offsets: dict[str, dict[PartitionKey, int]] = {}
        self._not_compared: list[Mismatch] = []

    async def read_source(self, source: KafkaCluster, pattern: str = "") -> None:
        """Reads and remembers the source's group offsets, which the target must reach.

        Groups that are unreadable or that the link leaves out are noted as not compared. `pattern`
        is the link's `--groups` pattern.
        """
        offsets_by_group = await self._offsets(source, await list_group_ids(source))
        for group_id, offsets in offsets_by_group.items():
            if not self._is_linked_group(group_id):
                if isinstance(offsets, dict) and offsets:
                    text = "it has offsets at the source, and --groups leaves it out"
                    self._not_compared.append(
                        Mismatch(subject=group_id, difference=text, is_expected=True)
                    )
            elif isinstance(offsets, AquiferError):
                text = f"it cannot be read at the source: {offsets.message}"
                self._not_compared.append(Mismatch(subject=group_id, difference=text))
            elif offsets:
                self._source_offsets[group_id] = offsets
        self.count = len(self._source_offsets) + len(self._not_compared)
        if await hides_groups(source.ask_any, pattern):
            text = "the source may hide groups from this login; grant it Describe on the cluster"
            self._not_compared.append(Mismatch(subject=pattern or ".*", difference=text))

    async def compare(self, source: KafkaCluster, target: KafkaCluster) -> list[Mismatch]:
        """Returns a mismatch for each group whose offsets differ or could not be compared.

        A group with an unexpected mismatch is polled until the target's timeout, because the link
        may still be copying its offsets.
        """
        loop, pending = asyncio.get_running_loop(), list(self._source_offsets)
        deadline_s = loop.time() + target.timeout_s
        found: dict[str, Mismatch | None] = {}
        while pending:
            at_target = await read_groups(target, pending)
            at_source = await read_offsets(source, pending)
            for group_id in pending:
                found[group_id] = self._mismatch(group_id, at_source[group_id], at_target[group_id])
            pending = [
                group_id
                for group_id, mismatch in found.items()
                if mismatch and not mismatch.is_expected
            ]
            if not pending or loop.time() >= deadline_s:
                break
            await asyncio.sleep(_POLL_S)
        return [*self._not_compared, *filter(None, found.values())]

    async def find_stale(
        self,
        source: KafkaCluster,
        read_copied: Callable[[], Awaitable[Collection[tuple[str, PartitionKey]]]],
    ) -> list[Mismatch]:
        """Returns a mismatch for each group with a copied offset that the source does not have.

        The link may be about to remove such offsets, so the search is repeated for up to the
        source's timeout. `read_copied` lists the group and partition of every offset that the link
        has stored.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + source.timeout_s
        while True:
            suspects = [
                (group_id, key)
                for group_id, key in await read_copied()
                if self._was_missing_at_source(group_id, key)
            ]
            # A group may have committed at the source since `read_source`, so it is read again.
            at_source = await self._offsets(source, sorted({group_id for group_id, _ in suspects}))
            stale: dict[str, str] = {}  # Group id -> the difference.
            for group_id, key in suspects:
                if isinstance(offsets := at_source[group_id], AquiferError):
                    stale[group_id] = f"it cannot be read at the source: {offsets.message}"
                elif key not in offsets:
                    stale[group_id] = (
                        f"{key[0]}-{key[1]} has a copied offset here, and none at the source"
                    )
            if not stale or loop.time() >= deadline_s:
                return [
                    Mismatch(subject=group_id, difference=text) for group_id, text in stale.items()
                ]
            await asyncio.sleep(_POLL_S)

    def _was_missing_at_source(self, group_id: str, key: PartitionKey) -> bool:
        """Whether a group and a partition are both compared, and `read_source` found no offset."""
        topic, _ = key
        is_compared = topic in self._topics and self._is_linked_group(group_id)
        return is_compared and key not in self._source_offsets.get(group_id, ())

    async def _offsets(
        self, source: KafkaCluster, ids: list[str]
    ) -> Results[str, dict[PartitionKey, int]]:
        """Returns each group's offsets in the compared topics, or the error from reading them.

        The groups may be of any type. A group that does not exist has no offsets.
        """
        found: Results[str, dict[PartitionKey, int]] = {}
        for group_id, group in (await read_offsets(source, ids)).items():
            if isinstance(group, Group):
                found[group_id] = {
                    key: offset for key, offset in group.offsets.items() if key[0] in self._topics
                }
            else:
                found[group_id] = group
        return found

    def _mismatch(
        self, group_id: str, at_source: Group | AquiferError, at_target: Group | AquiferError
    ) -> Mismatch | None:
        """Returns how a group's offsets at the target differ from the source's, or None if they match.

        Consumers at the source keep committing. So the target matches if its offset lies between
        the source's `earlier` offset, which `read_source` saw, and the source's `latest` offset.

        The result describes the first partition that is behind or has other commit metadata. That
        mismatch is expected only if the group has members at the target. If there is no such
        partition, the result describes the first partition that is ahead, as an expected mismatch.
        """
        if not isinstance(at_target, Group | RemoteResourceNotFoundError):
            return Mismatch(
                subject=group_id, difference=f"it cannot be read here: {at_target.message}"
            )
        absent = new_group(group_id)
        target_group = at_target if isinstance(at_target, Group) else absent
        source_group = at_source if isinstance(at_source, Group) else absent
        ahead_of_source: Mismatch | None = None
        for key, earlier in sorted(self._source_offsets[group_id].items()):
            topic, number = key
            offset = target_group.offsets.get(key, -1)
            latest = source_group.offsets.get(key, earlier)
            offset_text = f"offset {offset}" if offset >= 0 else "no offset"
            text = f"{topic}-{number} has {offset_text} here, and {latest} at the source"
            commit_metadata = {
                side.details[key].metadata
                for side in (target_group, source_group)
                if key in side.details
            }
            if offset == earlier == latest and len(commit_metadata) > 1:
                text = f"{topic}-{number} has other metadata here beside offset {offset}"
            elif offset > max(earlier, latest):
                if ahead_of_source is None:
                    ahead_of_source = Mismatch(subject=group_id, difference=text, is_expected=True)
                continue
            elif offset >= min(earlier, latest):
                continue  # This partition matches.
            text += "; the group has members here" if target_group.is_active else ""
            return Mismatch(subject=group_id, difference=text, is_expected=target_group.is_active)
        return ahead_of_source


async def _configs(cluster: KafkaCluster, names: Sequence[str]) -> dict[str, Any]:
    results = await describe_configs(cluster.ask_any, TOPIC_RESOURCE, names)
    return {result.resource_name: result for result in results}


def _normalized(value: str) -> Decimal | set[str]:
    """Returns a config's value in a form that ignores its spelling.

    Java writes 0.0001 as 1.0E-4, and lists have no order.
    """
    try:
        return Decimal(value)
    except InvalidOperation:
        return {item.strip().lower() for item in value.split(",")}


def _config_differences(source_rows: Sequence[Any], target_rows: Sequence[Any]) -> list[str]:
    """Returns a sentence for each config of a topic whose values differ between the clusters.

    A config is compared only if a cluster sets it on the topic itself. `STORAGE_CONFIGS` are left
    out, because a link does not copy them.
    """
    original = {row.name: row.value for row in source_rows if row.value is not None}
    copied = {row.name: row.value for row in target_rows if row.value is not None}
    # Some of the source's values need another form here to have the same effect.
    original |= equivalent_configs(original)
    set_on_topic = {
        row.name for row in (*source_rows, *target_rows) if row.config_source == _SET_ON_TOPIC
    }
    return [
        f"{key} is {shortened(copied[key])} here, and {shortened(original[key])} at the source"
        for key in sorted(set_on_topic & original.keys() & copied.keys())
        if _normalized(original[key]) != _normalized(copied[key])
        and not key.startswith(STORAGE_CONFIGS)
    ]
