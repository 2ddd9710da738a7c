"""The defaults of new topics, and of topic configs that delete records.

They belong to the cluster, although each broker's settings name them.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

NUM_PARTITIONS: Final = "num.partitions"
DEFAULT_REPLICATION_FACTOR: Final = "default.replication.factor"

DELETING_KEYS: Final = (
    "cleanup.policy",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "remote.log.retention.bytes",
    "remote.log.retention.minutes",
    "retention.bytes",
    "retention.ms",
)
_COMPACTION_KEYS: Final = ("delete.retention.ms", "min.compaction.lag.ms")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterDefault:
    """The cluster's default of a topic config that deletes records.

    Attributes:
        value: The `default_text` on which the brokers last agreed.
        dispute: Says which brokers have another value. Unless it is empty, topics that rely on the
            default delete nothing.
        is_changing: The dispute will end by itself, because every broker states the same new value.
    """

    key: str
    value: str
    dispute: str = ""
    is_changing: bool = False


def default_text(value: int | Iterable[str] | None) -> str:
    """Formats a default so that equal values have equal text. None becomes the empty string."""
    if isinstance(value, int):
        return str(max(value, -1))
    return ",".join(sorted(set(value or ())))


def relies_on(key: str, configs: Mapping[str, str], defaults: Iterable[ClusterDefault]) -> bool:
    """Whether a topic's deletion of records depends on the cluster's default for the config `key`.

    That is so if the topic's own `configs` lack the key, and the key has an effect on the topic:

    - `cleanup.policy` always has an effect.
    - A compaction key has an effect if the cleanup policy includes `compact`.
    - A retention key has an effect if the cleanup policy includes `delete`. A key that begins with
      `remote.` also needs the topic to be tiered.
    """
    if key in configs:
        return False
    if key == "cleanup.policy":
        return True
    if (
        key.startswith("remote.")
        and configs.get("remote.storage.enable", "").strip().lower() != "true"
    ):
        return False
    default_policy = next(
        (default.value for default in defaults if default.key == "cleanup.policy"), "delete"
    )
    needed_policy = "compact" if key in _COMPACTION_KEYS else "delete"
    return needed_policy in configs.get("cleanup.policy", default_policy)
