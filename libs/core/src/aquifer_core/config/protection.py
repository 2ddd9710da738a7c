"""Records whether ACLs protect a copied topic's records in the cluster that they come from.

A link or a read replica stores the answer among the topic's configs, so that it survives a
promotion, the trash and a rebuild. No request can change the answer, because any client of a broker
without an authorizer may change configs.
"""

from collections.abc import Mapping
from typing import Final

from aquifer_core.cluster_metadata.read_replica import is_replica_topic
from aquifer_core.config.linked import link_of

PROTECTED: Final = "aquifer.protected.at.source"


def protection_of(stored: Mapping[str, str]) -> bool | None:
    """Returns whether ACLs protect a topic at its source, or None if the source has not said.

    The result is False for a topic that was never copied from a source.

    Stored by 0.7.0: copied topics that all lack the key, so their result is None.
    """
    if PROTECTED in stored:
        return stored[PROTECTED] != "false"
    if link_of(stored) or is_replica_topic(stored):
        return None  # The topic is a copy, but no answer is stored yet.
    return False


def is_protected(stored: Mapping[str, str]) -> bool:
    """Whether a topic's records need an ACL. They do unless its source is known to serve them to everyone."""
    return protection_of(stored) is not False


def is_news(known: bool | None, found: bool | None) -> bool:
    """Whether the protection that was `found` at the source should replace the `known` value.

    None means unknown. A topic that is known to be protected stays protected.
    """
    return found is not None and not known and found != known


def with_protection(stored: Mapping[str, str], found: bool | None) -> dict[str, str]:
    """Returns a copied topic's configs, updated with the protection that was `found` at its source.

    `found` is None if the source has not said.
    """
    if is_news(protection_of(stored), found):
        return {**stored, PROTECTED: str(found).lower()}
    return dict(stored)
