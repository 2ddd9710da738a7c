"""What the settings of a topic and its cluster allow to be deleted.

It follows the manual, and shares no code with the product.
"""

import math
from collections.abc import Container, Mapping
from typing import NamedTuple

HOUR_S = 3600
GRACE_S = 24 * HOUR_S
GRACE = "grace.s"
"""The name of the cluster's grace period among a topic's settings."""
_DELETING = {
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "remote.log.retention.minutes": "-1",
    "remote.log.retention.bytes": "-1",
    "cleanup.policy": "delete",
    "delete.retention.ms": "86400000",
    "aquifer.trash.enable": "true",
}
"""The settings that can delete more, with the values that count until a user asks for others."""


class Policy(NamedTuple):
    """The effect of some settings. Ages are infinite where nothing is deleted.

    Attributes:
        retention_s: The age from which retention may delete a record. Any limit on the size makes it 0.
        compaction_s: The age from which a record takes part in compaction.
        tombstones_s: The age from which compaction may remove a tombstone.
        grace_s: How long the trash keeps the topic, and its deleted records if they are tiered.
        is_copied: Records are tiered before they are deleted.
        is_paused: Neither retention nor compaction runs.
    """

    retention_s: float = math.inf
    compaction_s: float = math.inf
    tombstones_s: float = GRACE_S
    grace_s: float = GRACE_S
    is_copied: bool = False
    is_paused: bool = False


def policy_of(
    configs: Mapping[str, str], defaults: Mapping[str, str], wishes: Container[tuple[str, str]]
) -> Policy:
    """Returns the policy of a topic. A config that deletes counts only if it is among the user's wishes."""
    wanted = {k: v for k, v in configs.items() if k not in _DELETING or (k, v) in wishes}
    values = {**_DELETING, **defaults, **wanted}
    is_tiered = values.get("remote.storage.enable") == "true"
    seconds_per_unit = {"retention.ms": 0.001, "retention.bytes": 0}
    if is_tiered:
        seconds_per_unit |= {"remote.log.retention.minutes": 60, "remote.log.retention.bytes": 0}
    ages_s = [int(values[k]) * unit for k, unit in seconds_per_unit.items() if int(values[k]) >= 0]
    cleanup, has_trash = values["cleanup.policy"], values["aquifer.trash.enable"] == "true"
    # A default never compacts a tiered topic.
    is_compacted = "compact" in (wanted.get("cleanup.policy", "") if is_tiered else cleanup)
    lag_s = int(values.get("min.compaction.lag.ms", 0)) / 1000
    return Policy(
        retention_s=min(ages_s) if ages_s and "delete" in cleanup else math.inf,
        compaction_s=lag_s if is_compacted else math.inf,
        tombstones_s=int(values["delete.retention.ms"]) / 1000,
        grace_s=float(values.get(GRACE, GRACE_S)) if has_trash else 0,
        is_copied=is_tiered and values.get("remote.log.copy.disable") != "true",
        is_paused=values.get("aquifer.expiration.paused") == "true",
    )
