"""The typed configuration of a broker node."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any, Final, Self

from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.links import CLIENT_SETTINGS
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
from aquifer_core.config.definitions import parse_all, refusal
from aquifer_core.config.topic import DEFAULT_PROPERTIES

from aquifer_broker.config.keys.broker_keys import BROKER_DEFINITIONS, definition_of
from aquifer_broker.config.keys.connection_keys import limited_listener, parse_connection_limits
from aquifer_broker.config.keys.diskless_keys import derived_diskless_values
from aquifer_broker.config.keys.group_keys import check_group_configs
from aquifer_broker.config.keys.remote_keys import METADATA_PREFIX, STORAGE_PREFIX
from aquifer_broker.config.keys.security_keys import listener_of
from aquifer_broker.config.listeners import (
    Listener,
    parse_host_port,
    parse_listeners,
    parse_protocol_map,
)
from aquifer_broker.config.oauth import is_login_key
from aquifer_broker.config.read_replica import with_read_replica_settings
from aquifer_broker.config.security import SecurityConfig, parse_security
from aquifer_broker.config.settings import fields_from, missing_setting
from aquifer_broker.config.stateless import STATELESS, WORKERS, check_stateless, log_dirs
from aquifer_broker.config.suite_tls import check_tls
from aquifer_broker.log.config import LogConfig, parse_server_defaults
from aquifer_broker.protocol.listener.admission import ConnectionLimits

_EVERYWHERE: Final = ("0.0.0.0", "::")


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerConfig:
    """The validated contents of `server.properties`.

    Attributes:
        node_id: -1 for a stateless broker until `started_as` gives it an id.
        values: parsed value of every defined key, defaults included. Components use `read` instead.
        properties: every property as given in the file, without dynamic overrides.
        unknown_keys: unrecognised keys.
        keys_without_effect: keys that apply to another process, with the setting to use there.
        log_defaults: defaults of topic configs.
        security_protocols: the security protocol of each listener, by its name.
    """

    node_id: Annotated[int, "node.id"]
    values: Mapping[str, Any] = field(repr=False)
    properties: Mapping[str, str] = field(repr=False)
    unknown_keys: tuple[str, ...]
    keys_without_effect: Mapping[str, str]
    listeners: tuple[Listener, ...]
    advertised_listeners: tuple[Listener, ...]
    security_protocols: Mapping[str, str]
    security: SecurityConfig
    log_dirs: tuple[Path, ...]
    log_defaults: LogConfig
    remote_storage_enabled: Annotated[bool, "remote.log.storage.enable"]
    metadata_endpoints: Annotated[tuple[str, ...], "aquifer.metadata.endpoints"]
    manager_endpoints: Annotated[tuple[str, ...], "aquifer.manager.endpoints"]
    num_partitions: Annotated[int, "num.partitions"]
    default_replication_factor: Annotated[int, "default.replication.factor"]
    auto_create_topics: Annotated[bool, "auto.create.topics.enable"]
    delete_topics_allowed: Annotated[bool, "delete.topic.enable"]
    max_request_bytes: Annotated[int, "socket.request.max.bytes"]
    queued_request_bytes: Annotated[int, "queued.max.request.bytes"]
    response_budget_bytes: Annotated[int, "aquifer.response.max.bytes"]
    fetch_max_bytes: Annotated[int, "fetch.max.bytes"]
    connections_max_idle_ms: Annotated[int, "connections.max.idle.ms"]
    max_connections: Annotated[int, "max.connections"]
    request_timeout_ms: Annotated[int, "request.timeout.ms"]
    remote_fetch_max_wait_ms: Annotated[int, "remote.fetch.max.wait.ms"]
    remote_list_offsets_timeout_ms: Annotated[int, "remote.list.offsets.request.timeout.ms"]
    offset_metadata_max_bytes: Annotated[int, "offset.metadata.max.bytes"]
    rack: Annotated[str | None, "broker.rack"]
    max_described_partitions: Annotated[int, "max.request.partition.size.limit"]
    replica_selector: Annotated[str | None, "replica.selector.class"]
    log_move_max_bytes_per_s: Annotated[int, "replica.alter.log.dirs.io.max.bytes.per.second"]
    auto_leader_rebalance: Annotated[bool, "auto.leader.rebalance.enable"]
    leader_imbalance_check_interval_s: Annotated[int, "leader.imbalance.check.interval.seconds"]
    offsets_retention_minutes: Annotated[int, "offsets.retention.minutes"]
    offsets_retention_check_interval_ms: Annotated[int, "offsets.retention.check.interval.ms"]
    max_share_sessions: Annotated[int, "group.share.max.share.sessions"]
    allow_everyone_if_no_acl: Annotated[bool, "allow.everyone.if.no.acl.found"]
    storage_manager_class: Annotated[str | None, "remote.log.storage.manager.class.name"]
    metadata_manager_class: Annotated[str | None, "remote.log.metadata.manager.class.name"]
    log_format: Annotated[str, "aquifer.log.format"]
    log_level: Annotated[str, "aquifer.log.level"]
    telemetry_endpoint: Annotated[str | None, "aquifer.telemetry.endpoint"]
    connection_limits: ConnectionLimits = field(default_factory=ConnectionLimits)
    is_stateless: Annotated[bool, STATELESS] = False
    read_replica_of: Annotated[str | None, READ_REPLICA_OF] = None
    workers: Annotated[int, WORKERS] = 1

    @classmethod
    def parse(cls, properties: Mapping[str, str]) -> Self:
        """Checks properties and fills in defaults.

        Raises:
            InvalidConfigurationError: the text names key, value and remedy.
        """
        properties = with_read_replica_settings(properties)
        values = parse_all(BROKER_DEFINITIONS, properties) | derived_diskless_values(properties)
        check_stateless(values, properties)
        if values[STATELESS]:
            values["node.id"] = -1
        if values["node.id"] is None:
            raise missing_setting("node.id", "set an id that is unique in the cluster")
        if not values["aquifer.metadata.endpoints"]:
            raise missing_setting(
                "aquifer.metadata.endpoints", "set it to the host:port of the metadata service"
            )
        _check_groups(values)
        check_group_configs({}, values)
        _check_fetch_wait(values)
        _check_remote(values)
        check_tls(values, properties)
        listeners = _broker_listeners("listeners", values)
        map_key = "listener.security.protocol.map"
        protocols = parse_protocol_map(map_key, values[map_key], listeners)
        # A connection limit for a listener that does not exist counts as an unknown key too.
        unknown = tuple(
            key
            for key in properties
            if not is_known_key(key) or limited_listener(key) not in (None, *protocols)
        )
        return cls(
            **fields_from(cls, values),
            values=values,
            properties=dict(properties),
            unknown_keys=unknown,
            keys_without_effect={
                definition.name: definition.counts_elsewhere
                for definition in BROKER_DEFINITIONS
                if definition.counts_elsewhere is not None and definition.name in properties
            },
            connection_limits=parse_connection_limits(properties, values),
            listeners=listeners,
            advertised_listeners=_advertised(values, listeners),
            security_protocols=protocols,
            security=parse_security(properties, values, protocols, unknown),
            log_dirs=log_dirs(values),
            log_defaults=parse_server_defaults(properties),
        )

    def read[Settings](self, settings: type[Settings]) -> Settings:
        """A component's settings, from the keys that its fields name."""
        return settings(**fields_from(settings, self.values))

    def with_dynamic(self, dynamic: Mapping[str, str]) -> Self:
        """The configuration with dynamic settings over those of the file.

        Raises:
            InvalidConfigurationError: one of them is invalid, alone or in combination.
        """
        changed = replace(self.parse({**self.properties, **dynamic}), properties=self.properties)
        return changed.started_as(self.node_id, self.log_dirs) if self.is_stateless else changed

    def started_as(self, node_id: int, scratch: tuple[Path, ...]) -> Self:
        """A stateless broker's configuration with the id and the log dirs of this process."""
        values = {**self.values, "node.id": node_id}
        return replace(self, node_id=node_id, values=values, log_dirs=scratch)

    @property
    def lasting_dirs(self) -> tuple[Path, ...]:
        """The log dirs whose contents outlive the process."""
        return () if self.is_stateless else self.log_dirs

    def static_topic_defaults(self) -> dict[str, str]:
        """Returns the settings that this broker states in its registration, as text.

        They are the topic defaults that its file sets, `creation_defaults`, and `CLIENT_SETTINGS`,
        which a link compares with its source cluster's.
        """
        stated = {key: value for key, value in self.properties.items() if key in DEFAULT_PROPERTIES}
        for key in CLIENT_SETTINGS:
            value = self.values[key]
            stated[key] = ",".join(value) if isinstance(value, tuple) else str(value).lower()
        return stated | {key: str(value) for key, value in self.creation_defaults().items()}

    def creation_defaults(self) -> dict[str, int]:
        """This broker's `num.partitions` and `default.replication.factor`."""
        return {
            NUM_PARTITIONS: self.num_partitions,
            DEFAULT_REPLICATION_FACTOR: self.default_replication_factor,
        }

    def storage_manager_configs(self, cluster_id: str) -> dict[str, str]:
        """Properties for the RemoteStorageManager's `configure`."""
        return self._plugin_configs(STORAGE_PREFIX, cluster_id)

    def metadata_manager_configs(self, cluster_id: str) -> dict[str, str]:
        """Properties for the RemoteLogMetadataManager's `configure`."""
        return self._plugin_configs(METADATA_PREFIX, cluster_id)

    def _plugin_configs(self, prefix: str, cluster_id: str) -> dict[str, str]:
        """Returns the properties that start with `prefix`, and the three that every plugin gets."""
        given = {key: value for key, value in self.properties.items() if key.startswith(prefix)}
        return {
            "broker.id": str(self.node_id),
            "cluster.id": cluster_id,
            "log.dir": str(self.log_dirs[0]),
            **given,
        }


def is_known_key(key: str) -> bool:
    """Whether the broker or one of its plugins reads a property."""
    return (
        definition_of(key) is not None
        or listener_of(key) is not None
        or is_login_key(key)
        or key.startswith((STORAGE_PREFIX, METADATA_PREFIX))
    )


def _broker_listeners(key: str, values: Mapping[str, Any]) -> tuple[Listener, ...]:
    """Parses the listeners in the setting `key`, and drops those of Kafka's controller.

    The metadata service does the controller's job.
    """
    controller = {name.upper() for name in values["controller.listener.names"]}
    listeners = tuple(
        listener
        for listener in parse_listeners(key, values[key])
        if listener.name not in controller
    )
    if key == "listeners" and not listeners:
        raise refusal(key, ",".join(values[key]), "add a listener that is not a controller's")
    return listeners


def _advertised(values: Mapping[str, Any], listeners: tuple[Listener, ...]) -> tuple[Listener, ...]:
    """Advertised listeners; each defaults to its listen address."""
    key = "advertised.listeners"
    advertised = {listener.name: listener for listener in _broker_listeners(key, values)}
    unknown = advertised.keys() - {listener.name for listener in listeners}
    if unknown:
        raise refusal(
            key,
            ",".join(values[key]),
            f"{sorted(unknown)[0]} is not among the listeners; add it there",
        )
    resolved = tuple(advertised.get(listener.name, listener) for listener in listeners)
    for listener in resolved:
        if listener.host in _EVERYWHERE:
            raise refusal(
                key,
                f"{listener.name}://{listener.host}:{listener.port}",
                "clients cannot connect to that address; use one at which they can reach this broker",
            )
    return resolved


def _check_groups(values: Mapping[str, Any]) -> None:
    low, high = values["group.min.session.timeout.ms"], values["group.max.session.timeout.ms"]
    if low > high:
        raise refusal(
            "group.min.session.timeout.ms",
            str(low),
            f"it must not exceed group.max.session.timeout.ms ({high})",
        )


def _check_fetch_wait(values: Mapping[str, Any]) -> None:
    """Refuses a fetch wait so long that an idle follower would leave the ISR, or its fetches time out."""
    key = "replica.fetch.wait.max.ms"
    lag_ms, timeout_ms = values["replica.lag.time.max.ms"], values["replica.socket.timeout.ms"]
    if values[key] > lag_ms or values[key] >= timeout_ms:
        raise refusal(
            key,
            str(values[key]),
            f"it must not exceed replica.lag.time.max.ms ({lag_ms}), and must be below"
            f" replica.socket.timeout.ms ({timeout_ms})",
        )


def _check_remote(values: Mapping[str, Any]) -> None:
    """Checks that, with remote storage on, the broker and the manager have addresses for each other."""
    if not values["remote.log.storage.enable"]:
        return
    key = "aquifer.broker.log.service.listener"
    advertised_key = "aquifer.broker.log.service.advertised"
    host, _ = parse_host_port(key, values[key])
    if host in ("", *_EVERYWHERE) and not values[advertised_key]:
        raise refusal(
            key,
            values[key],
            f"the manager cannot connect to that address; also set {advertised_key} to one that it can reach",
        )
    if not values["aquifer.manager.endpoints"]:
        raise missing_setting(
            "aquifer.manager.endpoints",
            "remote.log.storage.enable=true requires the host:port of the manager",
        )
