"""Compares what a link copies beside the records: topic configs and group offsets."""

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
        is_expected: It is not meant to follow the source, as for a group that is in use here.
    """

    subject: str
    difference: str
    is_expected: bool = False


async def compare_configs(
    source: KafkaCluster, target: KafkaCluster, names: Sequence[str]
) -> list[Mismatch]:
    """Compares the effective values of the configs that either side sets on a topic, and that both have."""
    found = []
    for start in range(0, len(names), _AT_ONCE):
        some = names[start : start + _AT_ONCE]
        theirs, ours = await _configs(source, some), await _configs(target, some)
        for name in some:
            if code := theirs[name].error_code or ours[name].error_code:
                texts = [refusal("they cannot be read", code).message]
            else:
                texts = _config_differences(theirs[name].configs, ours[name].configs)
            found += [Mismatch(subject=name, difference=text) for text in texts]
    return found


class GroupComparison:
    """Compares the groups' offsets in some topics.

    Call `read_source` early, so that the link has time to copy what it has read.

    Attributes:
        count: The number of the source's groups with an offset in the topics.
    """

    def __init__(self, topics: Collection[str], has_group: Callable[[str], bool]) -> None:
        self.count = 0
        self._topics = frozenset(topics)
        self._has_group = has_group
        self._wanted: dict[str, dict[PartitionKey, int]] = {}
        self._unread: list[Mismatch] = []

    async def read_source(self, source: KafkaCluster, pattern: str = "") -> None:
        """Reads the offsets that the copy must reach. `pattern` is that of the link's groups."""
        for group_id, offsets in (
            await self._offsets(source, await list_group_ids(source))
        ).items():
            if not self._has_group(group_id):
                if isinstance(offsets, dict) and offsets:
                    text = "it has offsets at the source, and --groups leaves it out"
                    self._unread.append(
                        Mismatch(subject=group_id, difference=text, is_expected=True)
                    )
            elif isinstance(offsets, AquiferError):
                text = f"it cannot be read at the source: {offsets.message}"
                self._unread.append(Mismatch(subject=group_id, difference=text))
            elif offsets:
                self._wanted[group_id] = offsets
        self.count = len(self._wanted) + len(self._unread)
        if await hides_groups(source.ask_any, pattern):
            text = "the source may hide groups from this login; grant it Describe on the cluster"
            self._unread.append(Mismatch(subject=pattern or ".*", difference=text))

    async def compare(self, source: KafkaCluster, target: KafkaCluster) -> list[Mismatch]:
        """Names the groups that differ. One that is behind here has until the timeout to follow."""
        loop, pending = asyncio.get_running_loop(), list(self._wanted)
        deadline_s = loop.time() + target.timeout_s
        found: dict[str, Mismatch | None] = {}
        while pending:
            ours, theirs = await read_groups(target, pending), await read_offsets(source, pending)
            for group_id in pending:
                found[group_id] = self._mismatch(group_id, theirs[group_id], ours[group_id])
            pending = [key for key in pending if (row := found[key]) and not row.is_expected]
            if not pending or loop.time() >= deadline_s:
                break
            await asyncio.sleep(_POLL_S)
        return [*self._unread, *filter(None, found.values())]

    async def find_stale(
        self,
        source: KafkaCluster,
        read_copied: Callable[[], Awaitable[Collection[tuple[str, PartitionKey]]]],
    ) -> list[Mismatch]:
        """Names the groups with an offset that the link has stored and the source lacks.

        The link has until the timeout to remove it.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + source.timeout_s
        while True:
            copied = [
                (group_id, key)
                for group_id, key in await read_copied()
                if key[0] in self._topics
                and self._has_group(group_id)
                and key not in self._wanted.get(group_id, ())
            ]
            ids, stale = sorted({group_id for group_id, _ in copied}), {}
            found = await self._offsets(source, ids)
            for group_id, key in copied:
                if isinstance(offsets := found[group_id], AquiferError):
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

    async def _offsets(
        self, source: KafkaCluster, ids: list[str]
    ) -> Results[str, dict[PartitionKey, int]]:
        """Reads the offsets in the topics, of groups of any type. A group that does not exist has none."""
        found: Results[str, dict[PartitionKey, int]] = {}
        for group_id, group in (await read_offsets(source, ids)).items():
            if isinstance(group, Group):
                found[group_id] = {
                    key: at for key, at in group.offsets.items() if key[0] in self._topics
                }
            else:
                found[group_id] = group
        return found

    def _mismatch(
        self, group_id: str, theirs: Group | AquiferError, ours: Group | AquiferError
    ) -> Mismatch | None:
        """The copy may have any offset between the source's first and latest ones, because consumers there go on."""
        if not isinstance(ours, Group | RemoteResourceNotFoundError):
            return Mismatch(subject=group_id, difference=f"it cannot be read here: {ours.message}")
        absent = new_group(group_id)
        here, there = (one if isinstance(one, Group) else absent for one in (ours, theirs))
        further = None
        for key, first in sorted(self._wanted[group_id].items()):
            offset, last = here.offsets.get(key, -1), there.offsets.get(key, first)
            text = (
                f"{key[0]}-{key[1]} has {f'offset {offset}' if offset >= 0 else 'no offset'} "
                f"here, and {last} at the source"
            )
            notes = {side.details[key].metadata for side in (here, there) if key in side.details}
            if offset == first == last and len(notes) > 1:
                text = f"{key[0]}-{key[1]} has other metadata here beside offset {offset}"
            elif offset >= min(first, last):
                if offset > max(first, last):
                    further = further or Mismatch(
                        subject=group_id, difference=text, is_expected=True
                    )
                continue
            text += "; the group has members here" if here.is_active else ""
            return Mismatch(subject=group_id, difference=text, is_expected=here.is_active)
        return further


async def _configs(cluster: KafkaCluster, names: Sequence[str]) -> dict[str, Any]:
    results = await describe_configs(cluster.ask_any, TOPIC_RESOURCE, names)
    return {result.resource_name: result for result in results}


def _meaning(value: str) -> Decimal | set[str]:
    """A config's value apart from its spelling. Java writes 0.0001 as 1.0E-4, and lists have no order."""
    try:
        return Decimal(value)
    except InvalidOperation:
        return {item.strip().lower() for item in value.split(",")}


def _config_differences(theirs: Sequence[Any], ours: Sequence[Any]) -> list[str]:
    original, copied = (
        {row.name: row.value for row in side if row.value is not None} for side in (theirs, ours)
    )
    original |= equivalent_configs(original)
    own = {row.name for row in (*theirs, *ours) if row.config_source == _SET_ON_TOPIC}
    return [
        f"{key} is {shortened(copied[key])} here, and {shortened(original[key])} at the source"
        for key in sorted(own & original.keys() & copied.keys())
        if _meaning(original[key]) != _meaning(copied[key]) and not key.startswith(STORAGE_CONFIGS)
    ]
