"""How much a topic keeps and where, and the settings that move its records off the disks."""

import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from aquifer_client.services.metadata import ConfigResource
from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    REMOTE_STORAGE_ENABLE,
    TOPIC_DEFINITIONS,
    parse_topic_defaults,
)
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.amounts import as_bytes, as_duration
from aquifer_core.text.escaping import shell_arguments, shell_word

from aquifer_admin.services.metadata import Metadata, Snapshot

ADVISED_LOCAL_MS: Final = 3_600_000
_ADVISED_TEXT: Final = "1h"
_SAME_AS_TOTAL: Final = -2
_COPY_DISABLE: Final = "remote.log.copy.disable"


@dataclass(frozen=True, slots=True, kw_only=True)
class Limit:
    """The age and size at which a partition's oldest segment is deleted; infinite if unlimited."""

    age_ms: float = math.inf
    size_bytes: float = math.inf

    @property
    def text(self) -> str:
        """The limit in words, such as `7d0h or 1.0 GiB a partition`."""
        parts = []
        if math.isfinite(self.age_ms):
            parts.append(as_duration(int(self.age_ms)))
        if math.isfinite(self.size_bytes):
            parts.append(f"{as_bytes(int(self.size_bytes))} a partition")
        return " or ".join(parts) or "unlimited"


@dataclass(frozen=True, slots=True)
class Retention:
    """A topic's effective settings, and the retention that follows from them.

    `values` has the parsed configs that differ from the built-in defaults. Indexing gives any topic
    config, with its default if it is not in `values`.
    """

    values: Mapping[str, Any]

    def __getitem__(self, key: str) -> Any:
        return self.values.get(key, TOPIC_DEFINITIONS[key].default)

    @property
    def is_compacted(self) -> bool:
        """Whether `cleanup.policy` includes compaction."""
        return "compact" in self["cleanup.policy"]

    @property
    def can_be_tiered(self) -> bool:
        """Whether the topic can be tiered.

        A compacted topic cannot unless it is coordinated. Neither can the remote log metadata
        topic, which is the one that has `STATE_CONFIG`.
        """
        is_coordinated = self[DISKLESS_MODE] == "coordinator"
        return (is_coordinated or not self.is_compacted) and STATE_CONFIG not in self.values

    @property
    def is_copied(self) -> bool:
        """Whether new segments go to the bucket."""
        return self[REMOTE_STORAGE_ENABLE] and not self[_COPY_DISABLE] and self.can_be_tiered

    @property
    def total(self) -> Limit:
        """The limit at which records are deleted for good.

        For a topic whose segments are copied, `remote.log.retention.*` overrides `retention.*` if
        it is set and not 0.
        """
        if "delete" not in self["cleanup.policy"]:
            return Limit()
        age_ms, size_bytes = self["retention.ms"], self["retention.bytes"]
        if self.is_copied:
            if remote_minutes := self["remote.log.retention.minutes"]:
                age_ms = remote_minutes * 60_000
            size_bytes = self["remote.log.retention.bytes"] or size_bytes
        return Limit(age_ms=_bound(age_ms), size_bytes=_bound(size_bytes))

    @property
    def local(self) -> Limit:
        """The limit at which records leave the brokers' disks."""
        total = self.total
        if not self.is_copied:
            return total
        return Limit(
            age_ms=min(total.age_ms, self._local("retention.ms")),
            size_bytes=min(total.size_bytes, self._local("retention.bytes")),
        )

    @property
    def keeps_all_on_disk(self) -> bool:
        """Whether no record leaves the disks before it is deleted for good."""
        return not self[DISKLESS_ENABLE] and self.local == self.total

    def changed(self, changes: Mapping[str, Any]) -> Retention:
        """Returns these settings with some parsed configs replaced."""
        return Retention({**self.values, **changes})

    def changes_to_tier(self) -> dict[str, Any]:
        """Returns the config changes with which tiering would free the topic's disks.

        The changes turn copying on, and limit `segment.ms` to an hour. If records would then still
        stay on disk for their whole retention, and that is longer than an hour, the changes also
        set a local retention of an hour. Configs that already have the wanted value are left out.
        """
        changes: dict[str, Any] = {REMOTE_STORAGE_ENABLE: True, _COPY_DISABLE: False}
        for key in ("retention.ms", "retention.bytes"):
            # A local retention above the total is accepted on a classic topic, but refused on a
            # tiered one.
            if self._local(key) > _bound(self[key]):
                changes[f"local.{key}"] = _SAME_AS_TOTAL
        tiered = self.changed(changes)
        if tiered.local == tiered.total and tiered.local.age_ms > ADVISED_LOCAL_MS:
            changes["local.retention.ms"] = ADVISED_LOCAL_MS
        # Only closed segments leave the disk, and a slow partition takes days to fill one.
        changes["segment.ms"] = min(self["segment.ms"], ADVISED_LOCAL_MS)
        return {key: value for key, value in changes.items() if value != self[key]}

    def advice(self, topic: str, *, is_apache_kafka: bool = False) -> str | None:
        """Returns a line that says how to free the topic's disks, or why tiering cannot free them.

        Returns None if records already leave the disks before they are deleted for good.
        """
        if not self.keeps_all_on_disk:
            return None
        if not self.can_be_tiered:
            reason = "is compacted" if self.is_compacted else "holds the metadata of segments"
            return f"Topic {topic} {reason}, so it cannot be tiered."
        cause = "is not tiered"
        if self.is_copied:
            cause = "has no local.retention.ms below its retention"
        elif self[REMOTE_STORAGE_ENABLE]:
            cause = f"has {_COPY_DISABLE}=true"
        fact = f"Topic {topic} {cause}, so its records stay on disks"
        changes = self.changes_to_tier()
        if self.changed(changes).keeps_all_on_disk:
            return f"{fact}. It keeps them for an hour or less, so tiering can free little."
        if is_apache_kafka:
            return f"{fact}. To free them, run {kafka_configs_command(topic, changes)}."
        options = " ".join(f"--set {key}={_text(value)}" for key, value in changes.items())
        return f"{fact}. To free them, run `aquifer topics alter {shell_arguments(topic, options=options)}`."

    def _local(self, key: str) -> float:
        """Returns the local limit for `retention.ms` or `retention.bytes`; infinite if unlimited."""
        value = self[f"local.{key}"]
        return _bound(self[key] if value == _SAME_AS_TOTAL else value)


def kafka_configs_command(topic: str, changes: Mapping[str, object]) -> str:
    """The command that changes a topic of Apache Kafka, between backticks."""
    configs = ",".join(f"{key}={str(value).lower()}" for key, value in changes.items())
    return f"`kafka-configs.sh --bootstrap-server HOST:PORT --alter --topic {shell_word(topic)} --add-config {configs}`"


def retention_of(configs: Mapping[str, str], defaults: Mapping[str, Any]) -> Retention:
    """Returns a topic's effective settings, from its explicit configs and the parsed `defaults`."""
    return Retention({**defaults, **_parsed(configs)})


async def read_topic_defaults(metadata: Metadata, snapshot: Snapshot) -> dict[str, Any]:
    """The parsed defaults of topic configs: those that the cluster has agreed on, and otherwise one broker's."""
    return parsed_defaults(await read_default_properties(metadata, snapshot), snapshot.defaults)


async def read_default_properties(
    metadata: Metadata, snapshot: Snapshot
) -> dict[str, tuple[str, str | None]]:
    """Returns the broker properties that give topics their defaults, as (value, scope) by name.

    The properties are read from one broker, a live one if possible. The broker's own dynamic
    configs override the cluster-wide dynamic configs, and both override the broker's properties
    file. Invalid values are left out.

    The scope is the broker's id for its own dynamic config, empty for a cluster-wide one, and None
    for a property in its file.
    """
    properties: dict[str, tuple[str, str | None]] = {}
    scopes = [""]  # A later scope overrides an earlier one.
    broker = max(snapshot.brokers, key=lambda candidate: candidate.alive, default=None)
    if broker:
        scopes.append(str(broker.broker_id))
        configs = await metadata.describe_configs(ConfigResource.BROKER, str(broker.broker_id))
        in_file = configs.topic_defaults or {}
        properties |= {name: (text, None) for name, text in in_file.items()}
    for scope in scopes:
        dynamic = snapshot.broker_configs.get(scope, {})
        properties |= {name: (text, scope) for name, text in dynamic.items()}
    valid = {}
    for name, (text, _) in properties.items():
        # Brokers ignore an invalid dynamic value too.
        with suppress(InvalidConfigurationError):
            parse_topic_defaults({name: text})
            valid[name] = properties[name]
    return valid


def parsed_defaults(
    properties: Mapping[str, tuple[str, str | None]], agreed: Iterable[ClusterDefault] = ()
) -> dict[str, Any]:
    """Returns the defaults of topic configs, given broker properties as (value, scope) by name.

    The defaults that the cluster has `agreed` on override those of the properties.
    """
    stated = parse_topic_defaults({name: text for name, (text, _) in properties.items()})
    return stated | _parsed({default.key: default.value for default in agreed if default.value})


def _parsed(configs: Mapping[str, str]) -> dict[str, Any]:
    """Parses topic configs. An unknown key keeps its text, and an invalid value is left out."""
    values = {}
    for key, text in configs.items():
        # Another release may have stored a value that this one refuses.
        with suppress(InvalidConfigurationError):
            values[key] = TOPIC_DEFINITIONS[key].parse(text) if key in TOPIC_DEFINITIONS else text
    return values


def _bound(value: int) -> float:
    """Converts a retention config to a limit. A negative value means unlimited."""
    return math.inf if value < 0 else value


def _text(value: int) -> str:
    return _ADVISED_TEXT if value == ADVISED_LOCAL_MS else str(value).lower()
