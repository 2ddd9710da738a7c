"""Properties of the topic-based manager, without their prefix `remote.log.metadata.`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from aquifer_core.cluster_metadata.metadata_topic import (
    DEFAULT_NAME,
    DEFAULT_PARTITIONS,
    DEFAULT_REPLICATION_FACTOR,
)
from aquifer_core.cluster_metadata.topology import NewTopic, TopicInfo
from aquifer_core.errors import InvalidConfigurationError

from aquifer_client.kafka_security import security_arguments

CACHE_FILE: Final = "remote-log-metadata.sqlite"
_CLIENT_PREFIX: Final = "common.client."
_MAX_PARTITIONS: Final = 10_000
_MAX_INT16: Final = 32_767
_DEFAULT_WAIT_MS: Final = 10_000


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicManagerConfig:
    """Parsed properties.

    Attributes:
        name, partitions: None accepts those of an existing topic.
        listener: None selects the one that advertises `bootstrap_servers`, or else each broker's first.
        cache_file: None keeps the cache in a temporary file.
        service: the remaining properties, for the connection to the metadata service.
    """

    name: str | None
    partitions: int | None
    replication_factor: int
    listener: str | None
    bootstrap_servers: frozenset[str]
    wait_s: float
    cache_file: Path | None
    security: Mapping[str, str] = field(repr=False)
    service: Mapping[str, str] = field(repr=False)

    @classmethod
    def parse(cls, configs: Mapping[str, str]) -> Self:
        """Parses the properties, and raises `InvalidConfigurationError` for an invalid one."""
        # Each recognised property is popped from `rest`, also by `_count`. The properties that
        # remain configure the connection to the metadata service.
        rest = dict(configs)
        servers = rest.pop(f"{_CLIENT_PREFIX}bootstrap.servers", "")
        security = {
            key.removeprefix(_CLIENT_PREFIX): rest.pop(key)
            for key in list(rest)
            if key.startswith(_CLIENT_PREFIX)
        }
        security_arguments(security)  # Called only to validate the properties.
        if rest.pop("topic.retention.ms", "-1").strip() != "-1":
            raise _invalid(
                "topic.retention.ms", "must be -1, or remote segments would be forgotten"
            )
        directory = rest.get("log.dir")
        return cls(
            name=rest.pop("topic.name", "").strip() or None,
            partitions=_count(rest, "topic.num.partitions", _MAX_PARTITIONS),
            replication_factor=_count(rest, "topic.replication.factor", _MAX_INT16)
            or DEFAULT_REPLICATION_FACTOR,
            listener=rest.pop("manager.listener.name", "").strip().upper() or None,
            bootstrap_servers=frozenset(servers.replace(",", " ").split()),
            wait_s=(_count(rest, "consume.wait.ms", 2**31 - 1) or _DEFAULT_WAIT_MS) / 1000,
            cache_file=Path(directory, CACHE_FILE) if directory else None,
            security=security,
            service=rest,
        )

    def new_topic(self) -> NewTopic:
        """The topic to create if there is none."""
        return NewTopic(
            name=self.name or DEFAULT_NAME,
            num_partitions=self.partitions or DEFAULT_PARTITIONS,
            replication_factor=self.replication_factor,
        )

    def check_listener(self, protocols: Mapping[str, str]) -> None:
        """Raises `InvalidConfigurationError` if these properties cannot connect to a broker.

        `protocols` maps the name of each of the broker's listeners to its security protocol. The
        listener to check is the configured one, or else the broker's first. If only
        `bootstrap_servers` is set, those addresses select the listener and nothing is checked.
        """
        if self.listener is None and self.bootstrap_servers:
            return
        listener = self.listener or next(iter(protocols))
        if listener not in protocols:
            raise _invalid("manager.listener.name", f"must be one of {', '.join(protocols)}")
        if security_arguments(self.security)["security_protocol"] != protocols[listener]:
            raise _invalid(
                f"{_CLIENT_PREFIX}security.protocol",
                f"must be {protocols[listener]} for listener {listener}; set it and the client's credentials",
            )

    def check_matches(self, topic: TopicInfo) -> None:
        """Raise `InvalidConfigurationError` if a property contradicts the existing topic."""
        for key, given, actual in (
            ("topic.name", self.name, topic.name),
            ("topic.num.partitions", self.partitions, len(topic.partitions)),
        ):
            if given not in (None, actual):
                raise _invalid(key, f"cannot change once the topic exists; set it to {actual}")


def _count(rest: dict[str, str], key: str, limit: int) -> int | None:
    """Removes a property from `rest`, and returns it as an integer from 1 to `limit`; None if it is absent."""
    if key not in rest:
        return None
    text = rest.pop(key).strip()
    if not text.isdecimal() or len(text) > 10 or not 0 < int(text) <= limit:
        raise _invalid(key, f"must be an integer from 1 to {limit}, not {text!r}")
    return int(text)


def _invalid(key: str, problem: str) -> InvalidConfigurationError:
    key = f"remote.log.metadata.{key}"
    return InvalidConfigurationError(f"{key} {problem}", metadata={"key": key})
