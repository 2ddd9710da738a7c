"""The state of a topic that is being converted to a coordinated one.

The state is stored among the topic's configs. Brokers therefore see it change together with the
partitions' leaders, and the cluster manifest includes it. Until the conversion ends, the stored
configs describe a leader-based topic, so a release that does not know conversions treats the topic
as one.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

CONVERSION: Final = "aquifer.diskless.conversion"


class Phase(StrEnum):
    """The steps of an attempt, in order."""

    WAITING = "waiting"
    """Nothing is restricted, and leaders have nothing to do."""
    TIERING = "tiering"
    """Leaders roll, and tier what they had when the phase began."""
    DRAINING = "draining"
    """No further transaction may write to the topic."""
    SEALED = "sealed"
    """Leaders take no records, and tier the rest."""


class Wait(StrEnum):
    """What a leader waits for."""

    NOTHING = ""
    REPLICAS = "replicas"
    TRANSACTIONS = "transactions"
    COMPACTION = "compaction"
    """Stored by 0.4.0: the leader compacts the log before it uploads it."""
    TIERING = "tiering"
    VERIFICATION = "verification"
    """The segments are being looked up in the store, or copied again."""
    LOST = "lost"
    """Neither the store nor the leader has some records."""
    HAND_OVER = "hand-over"
    """The store has not taken the log's bounds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Conversion:
    """The current phase of an attempt to convert a topic. A topic never has the same value twice.

    Attributes:
        failures: The number of attempts that were given up.
        failed_in: The phase in which the last attempt was given up.
        since_ms: When the phase began, by the database's clock; 0 before the first attempt.
    """

    phase: Phase = Phase.WAITING
    failures: int = 0
    failed_in: Phase = Phase.WAITING
    since_ms: int = 0

    def __str__(self) -> str:
        return f"{self.phase},{self.failures},{self.failed_in},{self.since_ms}"

    @property
    def refuses_transactions(self) -> bool:
        """Whether new transactions have to wait."""
        return self.phase in (Phase.DRAINING, Phase.SEALED)


def conversion_of(stored: Mapping[str, str]) -> Conversion | None:
    """Returns the state of a topic's conversion, or None if the key is missing or malformed.

    Stored by 0.3.0: any text under the key.
    """
    if (text := stored.get(CONVERSION)) is None:
        return None
    try:
        phase, failures, failed_in, since_ms = text.split(",")
        return Conversion(
            phase=Phase(phase),
            failures=int(failures),
            failed_in=Phase(failed_in),
            since_ms=int(since_ms),
        )
    except ValueError:
        return None


def is_sealed(stored: Mapping[str, str]) -> bool:
    """Whether the topic's logs must stay as they are."""
    conversion = conversion_of(stored)
    return conversion is not None and conversion.phase is Phase.SEALED
