"""The kinds of topic, under the names that the command, the console and the manual use."""

from collections.abc import Mapping
from enum import StrEnum

from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, diskless_mode, is_true


class Kind(StrEnum):
    """How a topic stores new records."""

    COORDINATED = "coordinated"
    TIERED = "tiered"
    CLASSIC = "classic"
    LEADER_BASED = "leader-based"


def kind_of(configs: Mapping[str, str]) -> Kind:
    """Returns the kind of a topic with these configs."""
    if mode := diskless_mode(configs):
        return Kind.LEADER_BASED if mode == "leader" else Kind.COORDINATED
    return Kind.TIERED if is_true(configs, REMOTE_STORAGE_ENABLE) else Kind.CLASSIC
