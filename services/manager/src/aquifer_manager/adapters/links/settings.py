"""Compares the broker and group settings of a link's source cluster with those of this cluster.

"Theirs" refers to the source, and "ours" and "here" to this cluster. The differences become items
on the checklist for the link's promotion.
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.probes import samples
from aquifer_core.bounds.services import LINK_TOPICS
from aquifer_core.cluster_metadata.links import GROUPS, named
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import PermissionDeniedError, UnavailableError

from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source
from aquifer_manager.domain.links.checklist import Item, setting_items
from aquifer_manager.domain.links.configs import FOREIGN_DEFAULTS
from aquifer_manager.domain.links.settings import SOURCE_KEYS, stricter_settings

_CONFIGURABLE: Final = ("consumer", "share")
"""The types of group that have configs, and that this cluster serves."""
_PROTOCOLS: Final = "group.coordinator.rebalance.protocols"


class Settings:
    """Reads the settings of both clusters, and keeps the result of the last comparison.

    Attributes:
        unchecked: Describes each thing that could not be compared, with the remedy.
    """

    def __init__(self, context: LinkContext) -> None:
        self.unchecked: list[str] = []
        self._context = context
        # The settings of each broker, here and at the source.
        self._ours: list[Mapping[str, str]] = []
        self._theirs: list[dict[str, str]] = []
        # The groups that have configs at the source, but have never run there.
        self._never_run_groups: list[str] = []
        # The linked topics to which an ACL here denies everyone to write.
        self._unwritable: set[str] = set()
        # By group id, a description of each config whose value at the source is not set here.
        self._group_differences: dict[str, list[str]] = {}

    def items(self, topics: Collection[str], group_types: Mapping[str, str]) -> list[Item]:
        """Returns the open checklist items for promoting `topics`.

        `group_types` maps the id of each group that moves with those topics to the group's type.
        """
        return setting_items(
            stricter_settings(self._theirs, self._ours, set(group_types.values())),
            [
                text
                for group in (*group_types, *self._never_run_groups)
                for text in self._group_differences.get(group, ())
            ],
            [group for group, kind in group_types.items() if kind == "streams"],
            self._unwritable.intersection(topics),
        )

    async def read_own(self) -> None:
        """Reads the settings of this cluster's brokers, and notes which topic defaults they override.

        Call it before the link decides the configs of its topics, which depend on those defaults.
        """
        self._ours = [broker.values for broker in (await self._read()).brokers.values()]
        self._context.overridden.update(
            key for values in self._ours for key in FOREIGN_DEFAULTS if key in values
        )

    async def compare(
        self, source: Source, group_types: Mapping[str, str], existing: Collection[str]
    ) -> None:
        """Reads the source's broker and group settings, and records how they differ from this cluster's.

        Args:
            source: The source cluster.
            group_types: The type of each group that moves with any topic of the link, by group id.
            existing: The ids of all groups that exist at the source.

        Raises:
            UnavailableError: `read_own` has found no broker in this cluster.
        """
        if not self._ours:
            raise UnavailableError("no broker is running here; start one")
        unchecked: list[str] = []
        context, configured = self._context, list[str]()
        try:
            self._theirs = await gather_all(
                source.broker_configs(broker_id, (*SOURCE_KEYS, _PROTOCOLS))
                for broker_id in source.brokers
            )
            # Listing the configured groups needs the same permission as reading broker configs.
            if GROUPS not in context.link.skipped:
                configured = await self._configured_groups(source, unchecked)
        except PermissionDeniedError as error:
            unchecked.append(f"the settings of the source's brokers: {error.message}")
        # A group that has configs and has never run may be meant for any topic.
        self._never_run_groups = [
            one for one in configured if one not in existing and context.patterns.has_group(one)
        ]
        names = self._never_run_groups + [
            group for group, kind in group_types.items() if kind in _CONFIGURABLE
        ]
        await self._compare_groups(source, names, unchecked)
        self.unchecked = unchecked

    async def _compare_groups(self, source: Source, names: list[str], unchecked: list[str]) -> None:
        """Records which configs of the named groups are set at the source, and differ here.

        The groups that cannot be compared are described in `unchecked`. The request for this
        cluster's group configs also returns the unwritable topics, which are recorded too.
        """
        theirs = await source.group_configs(names)
        unchecked += (
            f"{what}; grant the link's user DescribeConfigs on them"
            for what in named("the configs of these groups", set(names) - theirs.keys())
        )
        configured = [group for group, values in theirs.items() if values]
        # One request can name only a limited number of groups.
        unchecked += named("the configs of these further groups", configured[LINK_TOPICS.most :])
        del configured[LINK_TOPICS.most :]
        here = await self._read(group_ids=configured, link=self._context.run.name)
        ours, self._unwritable = here.groups, set(here.unwritable_topics)
        self._group_differences = {
            group: [
                f"{key}={value} of {group}"
                for key, value in theirs[group].items()
                if group not in ours or ours[group].values.get(key, "").lower() != value.lower()
            ]
            for group in configured
        }

    async def _configured_groups(self, source: Source, unchecked: list[str]) -> list[str]:
        """Returns the ids of the source's groups that may have configs.

        Kafka 4.0 has group configs, but cannot list the groups that have them. For such a source,
        this returns the groups that the link's pattern names literally, and adds a note to
        `unchecked` if the pattern can match other groups too.
        """
        if (listed := await source.configured_groups()) is not None:
            return listed
        if not any("consumer" in values.get(_PROTOCOLS, "").lower() for values in self._theirs):
            return []  # Without Kafka 4.0's `consumer` protocol, the source has no group configs.
        # This has a name for each alternative of the pattern, and whether that is a literal name.
        is_literal_by_name = samples(self._context.link.groups or ".*")
        if not all(is_literal_by_name.values()):
            unchecked.append(
                "the configs of groups that have never run, which Kafka before 4.1 cannot list; "
                "name every group in --groups, or set their configs here"
            )
        return [name for name, is_literal in is_literal_by_name.items() if is_literal]

    async def _read(self, **fields: Any) -> pb.ReadClientSettingsResponse:
        return await self._context.service.read_client_settings(**fields)
