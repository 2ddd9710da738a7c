"""Says what a partition waits for before it releases its WAL files."""

from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.cluster_metadata.wal import PinReason

from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Role, Session

WAITING_FOR: Final[dict[str, str]] = {
    PinReason.GRACE_PERIOD: "the floor to pass its files",
    PinReason.NOT_RELEASED: "its records to be tiered, and the leader's report",
    PinReason.NO_LEADER: "a leader; start the partition's brokers",
    PinReason.NO_COORDINATOR: "a coordinator; see `aquifer status`",
    PinReason.EXPIRATION_PAUSED: "`aquifer metadata confirm --apply`",
    PinReason.TOPIC_DELETING: "a manager to start the topic's deletion",
    PinReason.UNKNOWN_TOPIC: "the topic to be recovered, or `aquifer wal --release={topic_id}`",
}
_COORDINATED: Final[dict[str, str]] = WAITING_FOR | {
    PinReason.NOT_RELEASED: "its records to be tiered, and the next checkpoint",
    PinReason.NO_LEADER: "a home; start any broker",
}


async def read_leader_pins(session: Session) -> list[Document]:
    """The partitions of leader-based topics that keep WAL files, each with the number of its `files`."""
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    async with aclosing(peer.read(stub.ListWalPins, pb.ListWalPinsRequest())) as responses:
        return [{**pin_document(each), "files": each.files} async for each in responses]


def pin_document(pins: pb.ListWalPinsResponse | pb.ListJournalPinsResponse) -> Document:
    """One partition, without the number of its files."""
    where = pins.topic_id_partition
    is_coordinated = isinstance(pins, pb.ListJournalPinsResponse)
    texts = _COORDINATED if is_coordinated else WAITING_FOR
    return {
        "topic": where.topic or where.topic_id,
        "topic_id": where.topic_id,
        "partition": where.partition,
        "diskless_mode": "coordinator" if is_coordinated else "leader",
        "oldest_age_ms": pins.oldest_age_ms,
        "reason": pins.reason,
        "waiting_for": texts.get(pins.reason, "").format(topic_id=where.topic_id),
    }
