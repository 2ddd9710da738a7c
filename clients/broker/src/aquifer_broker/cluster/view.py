"""The broker's cache of cluster metadata: brokers, topics, leaders and settings."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    ClusterUpdate,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.cluster_metadata.trash import TrashRules
from aquifer_core.cluster_metadata.zones import serving
from aquifer_core.ids import KafkaUuid


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterChange:
    """The effect of an update, omitting unchanged topics.

    Attributes:
        missed_broker: A broker has registered and been removed without appearing in the view.
        changed_partitions: By topic id, the partitions' new states, for those `topics` in which only
            partitions have changed.
        deleted_topics: The topics that clients no longer see, whether they are gone or hidden.
        hidden_topics: The hidden topics that are new or have changed.
        unhidden_topics: The topics that are no longer hidden, because they are restored or gone.
    """

    version: int
    topics: tuple[TopicInfo, ...] = ()
    deleted_topics: tuple[TopicInfo, ...] = ()
    brokers_changed: bool = False
    configs_changed: bool = False
    missed_broker: bool = False
    defaults_changed: bool = False
    changed_partitions: Mapping[KafkaUuid, Sequence[PartitionInfo]] = field(default_factory=dict)
    hidden_topics: tuple[TopicInfo, ...] = ()
    unhidden_topics: tuple[TopicInfo, ...] = ()

    @property
    def hosted(self) -> tuple[TopicInfo, ...]:
        """The topics that are new or have changed, whatever their `Presence`."""
        return *self.topics, *self.hidden_topics

    @property
    def vacated(self) -> tuple[TopicInfo, ...]:
        """The topics that are gone or have another `Presence`, as they were before."""
        return *self.deleted_topics, *self.unhidden_topics


class ClusterView:
    """The newest known state; lives in the event loop's thread.

    It may be stale: during a metadata outage the broker serves from its last known state. Only the
    members with `hosted` in their names find hidden topics, which are in the trash.

    Attributes:
        broker_epoch: The epoch of this process's registration. It is -1 until the view contains it,
            and until then the roles in the view are those of the previous process.
        is_replaced: Whether another process has taken over this process's registration.
        is_draining: Whether this process has withdrawn or left, and others serve diskless topics
            instead.
        wal_epoch: The epoch for new WAL files.
        wal_floor: Leaders refuse batches from WAL files up to this epoch. It never decreases.
        trash: The rules that say which topics have a trash. A change sets `defaults_changed`.
    """

    def __init__(self, incarnation: str | None = None) -> None:
        """`incarnation` identifies this process among the registered brokers."""
        self._incarnation = incarnation
        self.broker_epoch = -1
        self.is_replaced = False
        self.is_draining = False
        self.version = 0
        self.wal_epoch = 0
        self.wal_floor = -1
        self.cluster_id: str | None = None
        self.defaults: tuple[ClusterDefault, ...] = ()
        self.trash = TrashRules()
        self._hidden: dict[KafkaUuid, TopicInfo] = {}  # The topics in the trash.
        self._brokers: dict[int, BrokerInfo] = {}
        self._topics: dict[str, TopicInfo] = {}
        self._topics_by_id: dict[KafkaUuid, TopicInfo] = {}
        # Dynamic settings by broker id as text. The empty key has the cluster-wide settings.
        self._broker_configs: dict[str, Mapping[str, str]] = {}
        self._listeners: list[Callable[[ClusterChange], None]] = []
        self._waiters: list[asyncio.Future[None]] = []

    @property
    def brokers(self) -> Mapping[int, BrokerInfo]:
        """All registered brokers by id, dead ones too. The mapping is replaced if a broker changes, and only then."""
        return self._brokers

    @property
    def topics(self) -> Mapping[str, TopicInfo]:
        return self._topics

    def live_brokers(self, *, but: int | None = None) -> list[BrokerInfo]:
        """The brokers with a live lease in the order of their ids, without the broker `but`."""
        ids = sorted(self._brokers.keys() - {but})
        return [broker for key in ids if (broker := self._brokers[key]).alive]

    def partitions(self) -> Iterable[tuple[TopicInfo, PartitionInfo]]:
        """Every partition with its topic."""
        return [(topic, info) for topic in self._topics.values() for info in topic.partitions]

    def topic(self, name: str) -> TopicInfo | None:
        return self._topics.get(name)

    def topic_by_id(self, topic_id: KafkaUuid) -> TopicInfo | None:
        return self._topics_by_id.get(topic_id)

    def hosted_topic(self, topic_id: KafkaUuid) -> TopicInfo | None:
        """A topic, whether or not it is hidden."""
        return self._topics_by_id.get(topic_id) or self._hidden.get(topic_id)

    def hosted_topics(self) -> list[TopicInfo]:
        """All topics, hidden ones too."""
        return [*self._topics.values(), *self._hidden.values()]

    def hosted_partitions(self) -> Iterable[tuple[TopicInfo, PartitionInfo]]:
        """Every partition of `hosted_topics` with its topic."""
        return [(topic, info) for topic in self.hosted_topics() for info in topic.partitions]

    def broker_configs(self, broker_id: int) -> dict[str, str]:
        """Dynamic settings of a broker, overriding the cluster-wide ones."""
        return {**self._broker_configs.get("", {}), **self._broker_configs.get(str(broker_id), {})}

    def dynamic_configs(self, resource: str) -> Mapping[str, str]:
        """Dynamic settings as set for one broker id, or for all with an empty name."""
        return self._broker_configs.get(resource, {})

    def configured_resources(self) -> list[str]:
        """The names for which `dynamic_configs` is not empty."""
        return list(self._broker_configs)

    def on_change(self, listener: Callable[[ClusterChange], None]) -> None:
        """Calls the listener after every update that changed something."""
        self._listeners.append(listener)

    async def wait_until(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Waits until an update makes the condition true; False on timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await self._next_update()
        except TimeoutError:
            return False
        return True

    async def _next_update(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        try:
            await waiter
        finally:
            if waiter in self._waiters:
                self._waiters.remove(waiter)

    def can_apply(self, update: ClusterUpdate) -> bool:
        """Whether the view has every topic of which the update changes only partitions."""
        is_ignored = update.version <= self.version
        return is_ignored or all(map(self._topics_by_id.__contains__, update.changed_partitions))

    def apply(self, update: ClusterUpdate) -> ClusterChange:
        """Applies an update for which `can_apply` holds, and returns what has changed.

        It calls the listeners if anything has changed, and wakes `wait_until`. An update is a
        snapshot or a delta. If a delta is not newer than the view, only its WAL epoch, WAL floor
        and trash rules are taken.
        """
        self.wal_epoch = max(self.wal_epoch, update.wal_epoch)
        self.wal_floor = max(self.wal_floor, update.wal_floor)
        has_new_trash_rules = update.trash not in (None, self.trash)
        self.trash = update.trash or self.trash
        if not update.is_snapshot and update.version <= self.version:
            if not has_new_trash_rules:
                return ClusterChange(version=self.version)
            # Go on with an empty update, so that the listeners hear of the new rules.
            update = ClusterUpdate(version=self.version)
        changed, deleted = self._apply_topics(update)
        hidden, unhidden = self._apply_hidden(update)
        # Within an update that spans several versions, a broker may have come and gone, or
        # withdrawn and returned, unseen. A `removed_broker_epoch` newer than the view shows that.
        spans_versions = self.version > 0 and update.version > self.version + 1
        missed_broker = spans_versions and update.removed_broker_epoch > self.version
        brokers_changed = self._apply_brokers(update) or missed_broker
        configs_changed = self._apply_broker_configs(update)
        defaults_changed = has_new_trash_rules or update.defaults not in ((), self.defaults)
        self.defaults = update.defaults or self.defaults
        self.version = update.version
        if update.cluster_id is not None:
            self.cluster_id = update.cluster_id
        change = ClusterChange(
            version=update.version,
            topics=tuple(changed),
            deleted_topics=tuple(deleted),
            brokers_changed=brokers_changed,
            configs_changed=configs_changed,
            missed_broker=missed_broker,
            defaults_changed=defaults_changed,
            changed_partitions=update.changed_partitions,
            hidden_topics=tuple(hidden),
            unhidden_topics=tuple(unhidden),
        )
        topics_changed = changed or deleted or hidden or unhidden
        if topics_changed or brokers_changed or configs_changed or defaults_changed:
            for listener in tuple(self._listeners):
                listener(change)
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
        return change

    def _apply_topics(self, update: ClusterUpdate) -> tuple[list[TopicInfo], list[TopicInfo]]:
        """Updates the visible topics, and returns the new or changed ones and the deleted ones."""
        gone_ids = set(update.deleted_topic_ids)
        if update.is_snapshot:
            gone_ids |= self._topics_by_id.keys() - {topic.topic_id for topic in update.topics}
        # A recreated topic has a new id, so the old one was deleted.
        for topic in update.topics:
            known = self._topics.get(topic.name)
            if known is not None and known.topic_id != topic.topic_id:
                gone_ids.add(known.topic_id)
        deleted = list(self._forget(gone_ids))
        changed = [t for t in update.topics if self._topics_by_id.get(t.topic_id) != t]
        changed += (
            self._topics_by_id[topic_id].with_partitions(partitions)
            for topic_id, partitions in update.changed_partitions.items()
        )
        for topic in changed:
            self._topics[topic.name] = topic
            self._topics_by_id[topic.topic_id] = topic
        return changed, deleted

    def _apply_hidden(self, update: ClusterUpdate) -> tuple[list[TopicInfo], list[TopicInfo]]:
        """Updates the hidden topics, and returns the new or changed ones and those that have left the trash.

        A topic leaves the trash if the update deletes it or makes it visible, or if a snapshot
        lacks it.
        """
        changed = [t for t in update.hidden_topics if self._hidden.get(t.topic_id) != t]
        deleted_or_visible = [
            *update.deleted_topic_ids,
            *(topic.topic_id for topic in update.topics),
        ]
        still_hidden = {topic.topic_id for topic in update.hidden_topics}
        candidates = list(self._hidden) if update.is_snapshot else deleted_or_visible
        unhidden = [
            self._hidden.pop(topic_id)
            for topic_id in candidates
            if topic_id in self._hidden and topic_id not in still_hidden
        ]
        self._hidden |= {topic.topic_id: topic for topic in changed}
        return changed, unhidden

    def _forget(self, topic_ids: Iterable[KafkaUuid]) -> Iterable[TopicInfo]:
        for topic_id in topic_ids:
            if (topic := self._topics_by_id.pop(topic_id, None)) is not None:
                if self._topics.get(topic.name) is topic:
                    del self._topics[topic.name]
                yield topic

    def _apply_brokers(self, update: ClusterUpdate) -> bool:
        """Updates the brokers and this process's own status, and returns whether any broker has changed."""
        brokers = {} if update.is_snapshot else dict(self._brokers)
        brokers.update({broker.broker_id: broker for broker in update.brokers})
        for broker_id in update.removed_broker_ids:
            brokers.pop(broker_id, None)
        for broker in self._brokers.values():
            # If this process is a stateless broker, its removal only means that its lease has
            # ended. It will register again, so it stays in the view as dead.
            if broker.is_stateless and broker.incarnation == self._incarnation:
                brokers.setdefault(broker.broker_id, replace(broker, alive=False))
        changed = brokers != self._brokers
        if changed:
            self._brokers = brokers
        if self._incarnation is not None:
            self._update_own_status(brokers)
        return changed

    def _update_own_status(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """Sets `broker_epoch`, `is_replaced` and `is_draining` from this process's registration."""
        own = (broker for broker in brokers.values() if broker.incarnation == self._incarnation)
        had_registered = self.is_replaced or self.broker_epoch >= 0
        self.broker_epoch = next((broker.broker_epoch for broker in own), -1)
        is_registered = self.broker_epoch >= 0
        # A registration vanishes from the view when another process takes over its broker id.
        self.is_replaced = had_registered and not is_registered
        serving_incarnations = {
            broker.incarnation for broker in serving(brokers.values(), coordinated=False)
        }
        only_others_serve = (
            bool(serving_incarnations) and self._incarnation not in serving_incarnations
        )
        self.is_draining = is_registered and only_others_serve

    def _apply_broker_configs(self, update: ClusterUpdate) -> bool:
        """Updates the dynamic settings, and returns whether they have changed.

        The update replaces the settings of each broker that it names. An empty set removes them.
        """
        if not (update.is_snapshot or update.broker_configs):
            return False
        merged = {**({} if update.is_snapshot else self._broker_configs), **update.broker_configs}
        configs = {name: values for name, values in merged.items() if values}
        changed = configs != self._broker_configs
        self._broker_configs = configs
        return changed
