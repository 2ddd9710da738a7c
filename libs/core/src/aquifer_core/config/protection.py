"""Whether ACLs protect a topic's records in the cluster that they come from.

A link or a read replica records that among the topic's configs. It thus stays through a promotion,
the trash and a rebuild. No request can change it, because any client of a broker without an
authorizer may change configs.
"""

from collections.abc import Mapping
from typing import Final

from aquifer_core.cluster_metadata.read_replica import is_replica_topic
from aquifer_core.config.linked import link_of

PROTECTED: Final = "aquifer.protected.at.source"


def protection_of(stored: Mapping[str, str]) -> bool | None:
    """Whether the source protects a topic; None for a copy whose source has not said.

    Stored by 0.7.0: only such copies.
    """
    if PROTECTED in stored:
        return stored[PROTECTED] != "false"
    return None if link_of(stored) or is_replica_topic(stored) else False


def is_protected(stored: Mapping[str, str]) -> bool:
    """Whether a topic's records need an ACL. They do unless its source is known to serve them to everyone."""
    return protection_of(stored) is not False


def is_news(known: bool | None, found: bool | None) -> bool:
    """Whether what was found at the source replaces what is known. A topic never loses its protection."""
    return found is not None and not known and found != known


def with_protection(stored: Mapping[str, str], found: bool | None) -> dict[str, str]:
    """The configs of a copy after a look at its source. None stands for a source that has not said."""
    if is_news(protection_of(stored), found):
        return {**stored, PROTECTED: str(found).lower()}
    return dict(stored)
