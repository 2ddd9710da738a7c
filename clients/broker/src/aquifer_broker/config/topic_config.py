"""Topic configs combined with this broker's defaults."""

from collections.abc import Mapping, Sequence
from dataclasses import fields, replace
from typing import Final

import structlog
from aquifer_core.cluster_metadata.defaults import ClusterDefault, default_text, relies_on
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.declared import INTERNAL_KEYS, unused_configs, with_diskless_default
from aquifer_core.config.definitions import refusal
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.sizes import check_config_sizes
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    REMOTE_STORAGE_ENABLE,
    TOPIC_DEFINITIONS,
    check_topic_configs,
    implied_configs,
    is_converting_compacted,
)
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.escaping import shortened

from aquifer_broker.log.config import LogConfig, parse_log_config

logger = structlog.get_logger(__name__)

_DECIDE_EXPIRATION: Final = frozenset(
    {
        "cleanup.policy",
        "remote.log.retention.bytes",
        "remote.log.retention.minutes",
        "retention.bytes",
        "retention.ms",
    }
)


def validate_topic_configs(
    configs: Mapping[str, str | None],
    *,
    defaults: LogConfig,
    remote_storage_available: bool,
    wal_available: bool = True,
    before: Mapping[str, str] | None = None,
) -> LogConfig:
    """Validates a topic's configs, and returns them combined with this broker's `defaults`.

    It logs a warning for each newly set config that has no effect.

    Args:
        configs: A value of None counts as unset.
        before: The topic's configs before this change; None for a new topic.

    Raises:
        InvalidConfigurationError: A key is unknown, or a value or combination is invalid or too
            large.
    """
    given = {key: value for key, value in configs.items() if value is not None}
    if before is None:  # A new topic.
        check_not_internal(given)
        given = dict(with_diskless_default(given))
    default_values = {
        field.name.replace("_", "."): getattr(defaults, field.name) for field in fields(defaults)
    }
    check_config_sizes(given, before)
    check_topic_configs(given, before=before, defaults=default_values)
    config = parse_log_config(given | implied_configs(given, before), defaults)
    if config.remote_storage_enable and not remote_storage_available:
        raise refusal(
            DISKLESS_ENABLE if config.diskless_enable else REMOTE_STORAGE_ENABLE,
            "true",
            "tiered storage is off on this cluster; set remote.log.storage.enable=true on the brokers",
        )
    if config.diskless_enable and not wal_available:
        remedy = "WAL files need the storage service; set diskless.storage.endpoints on the brokers"
        raise refusal(DISKLESS_ENABLE, "true", remedy)
    for key in given.keys() & TOPIC_DEFINITIONS.keys():
        is_new = given[key] != (before or {}).get(key)
        doc = TOPIC_DEFINITIONS[key].doc
        if is_new and doc.startswith("No effect"):
            logger.warning("topic_config_without_effect", key=key, reason=doc)
    warn_of_unused(given, before or {})
    return config


def warn_of_unused(stored: Mapping[str, str], before: Mapping[str, str]) -> None:
    """Logs the newly declared values that a topic cannot have, because the cluster has made it coordinated."""
    for key in sorted(unused_configs(stored).keys() - unused_configs(before).keys()):
        reason = "No effect: the topic is coordinated, so it is always tiered and has no replicas."
        logger.warning("topic_config_without_effect", key=key, reason=reason)


def check_not_internal(given: Mapping[str, str | None]) -> None:
    """Raises `InvalidConfigurationError` if a client sets a key that only the cluster writes."""
    for key in sorted(INTERNAL_KEYS & given.keys()):
        raise refusal(key, given[key] or "", "the cluster manages this config; remove it")


def effective_log_config(
    configs: Mapping[str, str], defaults: LogConfig, of_cluster: Sequence[ClusterDefault] = ()
) -> LogConfig:
    """Returns the configuration of a topic's logs, from its stored `configs` and the broker's `defaults`.

    It never raises, so stored configs cannot keep a log closed. Instead it falls back, with a
    warning:

    - An invalid value falls back to its default.
    - A topic that sets both compaction and tiering is not tiered, unless it is coordinated.
    - If only the broker's default asks for compaction, the topic stays tiered, because its remote
      data would otherwise be lost.

    A fallback must not delete records that the topic may be meant to keep, so expiration is paused
    whenever the intended retention is uncertain. That includes a topic that relies on one of the
    cluster's defaults (`of_cluster`) on which the brokers do not agree.
    """
    config, is_converting = defaults, conversion_of(configs) is not None
    # A compacted topic is not diskless until its conversion has ended.
    stays_classic = is_converting_compacted(configs)
    pauses_expiration = any(
        _is_in_doubt(default, defaults) and relies_on(default.key, configs, of_cluster)
        for default in of_cluster
    )
    if is_being_copied(configs):  # A link copies the topic from another cluster.
        config = replace(config, is_linked=True)
    implied = implied_configs(configs)
    configs = {key: configs[key] for key in TOPIC_DEFINITIONS if key in configs}
    for key, value in {**configs, **implied}.items():
        try:
            config = parse_log_config({key: value}, config)
        except InvalidConfigurationError as error:
            logger.warning(
                "topic_config_ignored", key=key, value=shortened(value), error=str(error)
            )
            if key in _DECIDE_EXPIRATION:
                pauses_expiration = True
    if is_converting:
        config = replace(config, is_converting=True)
    if stays_classic:
        config = replace(config, diskless_enable=False)
    elif config.remote_storage_enable and config.compact and "cleanup.policy" not in configs:
        logger.warning(
            "tiered_topic_not_compacted",
            configs=dict(configs),
            remedy="set cleanup.policy=delete on the topic to apply retention",
        )
        # The policy becomes `delete`, so that the local copies of remote segments are removed. If
        # the broker's default was only `compact`, the records themselves must not expire.
        if not config.delete:
            pauses_expiration = True
        config = replace(config, cleanup_policy=LogConfig().cleanup_policy)
    elif config.remote_storage_enable and not config.tiered:
        logger.warning("compacted_topic_not_tiered", configs=dict(configs))
        config = replace(config, remote_storage_enable=False)
    return replace(config, aquifer_expiration_paused=True) if pauses_expiration else config


def _is_in_doubt(default: ClusterDefault, own_defaults: LogConfig) -> bool:
    """Whether the brokers dispute a cluster default, or this broker's own default differs from it.

    This broker's default can differ without a dispute, for example before it has registered.
    """
    if default.dispute:
        return True
    own_value = getattr(own_defaults, default.key.replace(".", "_"), None)
    return default.value != default_text(own_value)
