"""Keeps a tool that copies another cluster's topic configs from changing how a topic is stored.

A *sync* is a request from such a tool, for example MirrorMaker 2. It is recognised by the many
configs that it names and the topic does not have.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import ConfigChange
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import DISKLESS_ENABLE, DISKLESS_MODE, REMOTE_STORAGE_ENABLE, is_true

SYNC_REMEDY: Final = (
    "For MirrorMaker 2, add this config to config.properties.exclude and keep"
    " use.defaults.from=target, or set sync.topic.configs.enabled=false"
)
_UNSET_KEYS: Final = 10


def is_sync(changes: Sequence[ConfigChange], before: Mapping[str, str]) -> bool:
    """Whether a request has the shape of MirrorMaker 2's, which names every config of the source.

    A person or a reconciling tool names the few configs that a topic has or should have.
    """
    return sum(change.key not in before for change in changes) >= _UNSET_KEYS


def check_sync(before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Refuses a sync that would change how a topic is stored, given its configs before and after.

    A sync must not begin or cancel a conversion to a coordinated topic. Nor may it switch off
    tiering, diskless writes, or the pause of expiration that a recovery has set. For example, a
    source topic that once left tiering carries `remote.log.delete.on.disable=true`, with which the
    target's remote data would be deleted.

    Raises:
        InvalidConfigurationError: The sync would make such a change.
    """
    if conversion_of(before) != conversion_of(after):
        raise refusal(
            DISKLESS_MODE,
            "coordinator" if conversion_of(after) else "leader",
            f"a request that names {_UNSET_KEYS} or more configs which the topic does not"
            " have cannot change it; if that is intended, send the change on its own",
        )
    for key in (DISKLESS_ENABLE, REMOTE_STORAGE_ENABLE, EXPIRATION_PAUSED):
        if is_true(before, key) and not is_true(after, key):
            raise refusal(
                key,
                after.get(key, "false"),
                f"a request that names {_UNSET_KEYS} or more configs which the topic does not"
                " have cannot switch it off; if that is intended, send the change on its own",
            )
