"""Finds the settings with which this cluster would refuse a client of the source, or forget its data sooner."""

from collections.abc import Collection, Iterator, Mapping
from itertools import product
from typing import Final

from aquifer_core.cluster_metadata.links import CLIENT_SETTINGS, LOWER_LIMITS
from aquifer_core.text.escaping import shortened

TOKEN_KEY: Final = "delegation.token.secret.key"
_LACKING: Final = (TOKEN_KEY, "transaction.two.phase.commit.enable")
"""These switch on what a broker node does not have."""
SOURCE_KEYS: Final = (*CLIENT_SETTINGS, *_LACKING)


def stricter_settings(
    theirs: Collection[Mapping[str, str]],
    ours: Collection[Mapping[str, str]],
    group_types: Collection[str],
) -> Iterator[str]:
    """Yields a description of each setting that is stricter on some broker here than on some broker of the source.

    Args:
        theirs: The settings of each broker of the source.
        ours: The settings of each broker of this cluster.
        group_types: The types of the groups that move here. The `group.consumer.*` and
            `group.share.*` settings are compared only if a group of that type moves.
    """
    for key in SOURCE_KEYS:
        kind = key.removeprefix("group.").partition(".")[0]
        if kind in ("share", "consumer") and kind not in group_types:
            continue
        there = sorted({values[key] for values in theirs if key in values})
        # A feature that this cluster lacks counts as switched off here.
        here = {"false"} if key in _LACKING else {values[key] for values in ours if key in values}
        for our_value, their_value in product(sorted(here), there):
            if _is_stricter(key, our_value, their_value):
                own = "not supported" if key in _LACKING else our_value
                yield f"{key} is {own} here, and {shortened(their_value, 200)} at the source"
                break  # One example is enough for a setting.


def _is_stricter(key: str, ours: str, theirs: str) -> bool:
    """Whether our value is a tighter numeric limit than theirs, or lacks a choice that theirs allows."""
    if ours.isdecimal() and theirs.isdecimal():
        return int(ours) > int(theirs) if key in LOWER_LIMITS else int(ours) < int(theirs)
    return not _choices(theirs) <= _choices(ours)


def _choices(value: str) -> set[str]:
    """Returns what a boolean or list value allows, as a set of lower-case words. `false` allows nothing.

    An assignor's class name, which Kafka also accepts, is reduced to the assignor's short name.
    """
    words = (word.strip().lower().rpartition(".")[2] for word in value.split(","))
    return {word.removesuffix("assignor") for word in words} - {"", "false"}
