"""Says what a partition waits for before it releases its WAL files."""

from dataclasses import dataclass
from typing import Final

from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import PinReason

from aquifer_admin.services.connection import Session
from aquifer_admin.wal.journal import LISTING_TIMEOUT_S

WAITING_FOR: Final[dict[str, str]] = {
    PinReason.GRACE_PERIOD: "the floor to pass its files",
    PinReason.NOT_RELEASED: "its records to be tiered, and the leader's report",
    PinReason.NO_LEADER: "a leader; see `aquifer status`",
    PinReason.LOSS_NOT_ACCEPTED: "the loss of its records to be accepted; see `aquifer status`",
    PinReason.NO_COORDINATOR: "a coordinator; see `aquifer status`",
    PinReason.EXPIRATION_PAUSED: "`aquifer metadata confirm --apply`",
    PinReason.TOPIC_DELETING: "a manager to start the topic's deletion",
    PinReason.UNKNOWN_TOPIC: "the topic to be recovered, or `aquifer wal --release={topic_id}`",
}
_COORDINATED: Final[dict[str, str]] = WAITING_FOR | {
    PinReason.NOT_RELEASED: "its records to be tiered, and the next checkpoint",
    PinReason.NO_LEADER: "a home; start any broker",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Pin:
    """A partition that keeps WAL files.

    Attributes:
        topic: its name, or its id if metadata does not know it.
        reason: a `PinReason`, unless the service is newer.
        files: how many it keeps; None if they were not counted.
    """

    topic: str
    topic_id: str
    partition: int
    diskless_mode: str
    oldest_age_ms: int
    reason: str
    waiting_for: str
    files: int | None = None


async def read_pins(session: Session, topic_id: str = "") -> list[pb.ListJournalPinsResponse]:
    """Lists the coordinated partitions that keep WAL epochs, of one topic or of all."""
    return await session.metadata.list_journal_pins.within(LISTING_TIMEOUT_S)(topic_id=topic_id)


async def leader_pins(session: Session) -> list[Pin]:
    """Lists the pins of leader-based topics."""
    return [pin_from_pb(pin, pin.files) for pin in await session.metadata.list_wal_pins()]


async def coordinated_pins(session: Session, topic_id: str = "") -> list[Pin]:
    """Lists the pins of one coordinated topic, or of all.

    Their files are not counted, because only the store lists them.
    """
    return [pin_from_pb(pin, None) for pin in await read_pins(session, topic_id)]


def pin_from_pb(
    pins: pb.ListWalPinsResponse | pb.ListJournalPinsResponse, files: int | None
) -> Pin:
    """Converts a pin, and adds what the partition waits for."""
    where = pins.topic_id_partition
    is_coordinated = isinstance(pins, pb.ListJournalPinsResponse)
    texts = _COORDINATED if is_coordinated else WAITING_FOR
    return Pin(
        topic=where.topic or where.topic_id,
        topic_id=where.topic_id,
        partition=where.partition,
        diskless_mode="coordinator" if is_coordinated else "leader",
        oldest_age_ms=pins.oldest_age_ms,
        reason=pins.reason,
        waiting_for=texts.get(pins.reason, "").format(topic_id=where.topic_id),
        files=files,
    )
