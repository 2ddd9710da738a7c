"""The state of a coordinated topic that a link copies from another cluster.

The state is stored among the topic's configs. Brokers therefore see it change together with the
partitions' homes, and the cluster manifest and the trash include it.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from aquifer_core.text.escaping import shell_arguments

LINKED: Final = "aquifer.linked.topic"

_STATES: Final = ("copying", "sealed")


class Linked(NamedTuple):
    """The link of a topic that takes no writes yet.

    A linked topic is *copying* while the link's manager adds segments to it. It has no logs in the
    journal, and clients can only read it. A promotion *seals* the topic in one transaction, which
    ends the copying and starts the logs in the journal after the last segments. The manager then
    stores a cluster manifest and *opens* the topic, which removes this state from its configs and
    leaves an ordinary coordinated topic.

    Sealing and opening are separate steps so that a rebuild never takes a topic with records of its
    own for a copy. The cost is that producers must wait until the bucket has that manifest. See
    docs/internals/links.md.

    Attributes:
        is_sealed: Copying has ended, and the topic has its logs in the journal. It becomes writable
            once the bucket records that.
    """

    link: str
    source_topic_id: str
    is_sealed: bool = False

    def __str__(self) -> str:
        return f"{self.link},{self.source_topic_id},{_STATES[self.is_sealed]}"

    def refusal(self, topic: str) -> str:
        """Says why the topic cannot be changed, and what to do."""
        return (
            f"topic {topic!r} is a read-only copy that link {self.link!r} keeps; change it at the "
            "source, or first stop its clients there and run `aquifer link promote "
            f"{shell_arguments(self.link, topic, options='--clients-stopped')}`"
        )


def link_of(stored: Mapping[str, str]) -> Linked | None:
    """Returns a topic's link, or None if the key is missing or malformed.

    Stored by 0.4.0: any text under the key.
    """
    if (text := stored.get(LINKED)) is None:
        return None
    match text.split(","):
        case [link, source_topic_id, state] if state in _STATES:
            return Linked(link, source_topic_id, state == _STATES[True])
    return None


def is_being_copied(stored: Mapping[str, str]) -> bool:
    """Whether a link still adds to the topic. It then has only segments, and no log in the journal."""
    linked = link_of(stored)
    return linked is not None and not linked.is_sealed
