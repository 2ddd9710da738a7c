"""The keys of `server.properties` for client quotas."""

from typing import Final

from aquifer_core.config.definitions import ConfigType, at_least, define

QUOTA_DEFINITIONS: Final = tuple(
    define(name, ConfigType.INT, default, doc, validator=at_least(1))
    for name, default, doc in (
        ("quota.window.num", 11, "Number of windows over which client quotas average a rate."),
        ("quota.window.size.seconds", 1, "Length of each window of client quotas."),
    )
)
