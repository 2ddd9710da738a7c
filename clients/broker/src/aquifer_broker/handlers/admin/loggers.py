"""The config resource BROKER_LOGGER (KIP-412): the log levels of this process, until it stops."""

import logging
from collections.abc import Container, Sequence
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation
from aquifer_core.errors import InvalidConfigurationError, InvalidRequestError
from aquifer_core.text.escaping import shortened
from aquifer_rpc.telemetry.log_levels import LOG_LEVELS, ROOT

from aquifer_broker.protocol.messages.responses import DescribeConfigsResourceResult

logger = structlog.get_logger(__name__)

_LEVELS: Final = {
    "TRACE": logging.NOTSET,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERROR": logging.ERROR,
    "FATAL": logging.CRITICAL,
}
_LEVEL_NAMES: Final = {level: name for name, level in _LEVELS.items()}
_DYNAMIC_BROKER_LOGGER_CONFIG: Final = 6


def logger_entries(wanted: Container[str] | None) -> list[DescribeConfigsResourceResult]:
    """Returns each logger's current level as an entry of DescribeConfigs.

    `wanted` names the loggers to include; None means all.
    """
    return [
        {
            "name": name,
            "value": _LEVEL_NAMES[level],
            "read_only": False,
            "config_source": _DYNAMIC_BROKER_LOGGER_CONFIG,
            "is_sensitive": False,
            "synonyms": (),
            "documentation": None,
        }
        for name, level in LOG_LEVELS.current().items()
        if wanted is None or name in wanted
    ]


def alter_loggers(changes: Sequence[ConfigChange], *, validate_only: bool) -> None:
    """Changes the levels of this process's loggers: all of `changes`, or none if one is invalid.

    Raises:
        InvalidConfigurationError: a logger or a level is unknown.
        InvalidRequestError: an operation is not allowed.
    """
    known = LOG_LEVELS.current()
    levels = {change.key: _level_after(change, known) for change in changes}
    if validate_only or not levels:
        return
    # This is logged before the change, which may silence this logger.
    logger.warning(
        "log_levels_changed",
        levels={
            name: None if level is None else _LEVEL_NAMES[level] for name, level in levels.items()
        },
    )
    for name, level in levels.items():
        LOG_LEVELS.change(name, level)


def _level_after(change: ConfigChange, known: Container[str]) -> int | None:
    """Validates a change to one of the `known` loggers, and returns its new level; None unsets it."""
    if change.operation not in (ConfigOperation.SET, ConfigOperation.DELETE):
        raise InvalidRequestError(
            f"{change.operation.name} is not allowed on a logger; use SET or DELETE"
        )
    name, value = shortened(change.key), shortened(change.value or "")
    if change.key not in known:
        raise InvalidConfigurationError(
            f"logger {name} does not exist; describe this broker's loggers to list them",
            metadata={"key": name, "value": value},
        )
    if change.operation is ConfigOperation.DELETE:
        if change.key == ROOT:
            raise InvalidRequestError("the level of the root logger cannot be removed; set it")
        return None
    if value not in _LEVELS:
        raise InvalidConfigurationError(
            f"{value} is not a level for {name}; use one of {', '.join(_LEVELS)}",
            metadata={"key": name, "value": value},
        )
    return _LEVELS[value]
