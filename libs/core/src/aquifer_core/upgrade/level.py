"""The cluster level, which says what every process of a cluster can do.

It is Kafka's `MetadataVersion`.

The metadata database stores one level. Each process reports the highest level that it supports, and
the metadata service raises the stored one once all of them support a higher one. The level never
falls, so a process below it is refused.

A new cluster starts at the latest level. During a rolling upgrade the level stays at that of the
previous release, so the upgraded processes store and send nothing that the others would misread.
The cost is that one old process keeps the new behaviour off for the whole cluster, and that no
process can return to the previous release once the level has risen.
`aquifer_metadata.domain.roster.level` decides which processes count.

To add a stored format or a call that the previous release would misread, add a level with a
predicate, and use the new thing only where the predicate holds. The levels of a release are fixed
once it is out.
"""

from enum import IntEnum
from typing import Final

from aquifer_core.errors import AquiferError, InvalidConfigurationError

_LEVEL_KEY: Final = "clusterLevel"
_USER_AGENT_PREFIX: Final = "aquifer-level/"


class ClusterLevel(IntEnum):
    """The levels that this release knows.

    A newer peer may report a higher number, so levels travel as plain integers.
    """

    UNSUPPORTED = 0
    """That of a process from which no rolling upgrade leads here."""
    RELEASE_0_7 = 1
    RELEASE_0_8 = 2

    @classmethod
    def known(cls, number: int) -> ClusterLevel:
        """Returns the highest known level that is not above a number."""
        return cls(max(0, min(number, LATEST_LEVEL)))

    @property
    def protects_copies(self) -> bool:
        """Whether brokers withhold a linked topic that ACLs protect at its source, unless they have an authorizer."""
        return self >= ClusterLevel.RELEASE_0_8

    @property
    def reports_directories(self) -> bool:
        """Whether a broker reports the log dir of each replica, and reports a replica as missing
        instead of beginning it again.
        """
        return self >= ClusterLevel.RELEASE_0_8

    @property
    def states_offers(self) -> bool:
        """Whether a broker states what it offers clients, and compares that with other brokers' offers."""
        return self >= ClusterLevel.RELEASE_0_8

    @property
    def awaits_bucket(self) -> bool:
        """Whether storage services write the manifests that requests wait for, and coordinators
        mirror the rounds that the database does not protect.
        """
        return self >= ClusterLevel.RELEASE_0_8

    @property
    def batches_writes(self) -> bool:
        """Whether every metadata service serves `WriteBatch`."""
        return self >= ClusterLevel.RELEASE_0_8


LATEST_LEVEL: Final = max(ClusterLevel)
"""The highest level that this release supports, and that of a new cluster."""

LEVEL_USER_AGENT: Final = f"{_USER_AGENT_PREFIX}{LATEST_LEVEL:d}"
"""The part of every channel's user agent that states the level."""


def stated_level(user_agent: str) -> int | None:
    """Returns the level in a caller's user agent, or None if there is none."""
    for part in user_agent.split():
        number = part.removeprefix(_USER_AGENT_PREFIX)
        if number != part and number.isascii() and number.isdecimal() and len(number) < 10:
            return int(number)
    return None


def check_level(process: str, supported: int, cluster_level: int) -> None:
    """Raises `InvalidConfigurationError` if a process is too old for the cluster."""
    if supported < cluster_level:
        raise InvalidConfigurationError(
            f"{process} supports only cluster level {supported:d}, but the cluster is at level {cluster_level:d};"
            " upgrade it to the release of the other processes",
            metadata={_LEVEL_KEY: f"{cluster_level:d}"},
        )


def is_too_old(error: AquiferError) -> bool:
    """Whether an error is that of `check_level`."""
    return _LEVEL_KEY in error.metadata
