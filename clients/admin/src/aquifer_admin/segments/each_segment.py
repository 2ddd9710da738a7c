"""Applies an operation to each segment, collecting failures and concurrent deletions."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as metadata_pb2
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer_core.errors import RemoteResourceNotFoundError
from rich.console import RenderableType

from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.services.in_turn import in_turn
from aquifer_admin.terminal.render import Column, stacked, table

_DELETED: Final = (
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED,
    segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_FINISHED,
)
_ERROR: Final = (
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="error_reason", header="ERROR", bad=bool),
    Column(key="error", header="TEXT", wraps=True),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcomes:
    """Results per segment.

    Attributes:
        rows: documents of the processed segments, including those with findings.
        deleted: ids of segments deleted since they were listed.
        errors: the segments that could not be processed.
    """

    rows: list[Document]
    deleted: list[str]
    errors: list[Document]

    def document(self) -> Document:
        """The part of a report that is the same for all commands."""
        return {"segments": self.rows, "deleted": self.deleted, "errors": self.errors}

    def below(self, body: RenderableType, undone: str) -> RenderableType:
        """Appends the unprocessed segments to a report, under the title `undone`."""
        parts = [body]
        if self.deleted:
            parts.append(f"Deleted during the run: {', '.join(self.deleted)}")
        if self.errors:
            parts.append(table(undone, _ERROR, self.errors))
        return stacked(*parts)


async def each_segment(
    session: Session,
    segments: Sequence[segment_pb2.RemoteLogSegmentMetadata],
    work: Callable[[segment_pb2.RemoteLogSegmentMetadata], Awaitable[Document]],
    is_bad: Callable[[Document], bool] = lambda _: False,
) -> Outcomes:
    """Runs `work` on each segment. A segment deleted concurrently is not a failure.

    Args:
        session: used to check whether a bad or missing segment has been deleted.
        segments: as they were listed.
        work: processes one segment and returns its document.
        is_bad: whether a document reports a problem.

    Raises:
        AquiferError: every segment failed; the first error.
    """
    deleted: list[str] = []

    async def done(metadata: segment_pb2.RemoteLogSegmentMetadata) -> Document | None:
        try:
            row = await work(metadata)
        except RemoteResourceNotFoundError:
            if not await _is_deleted(session, metadata):
                raise
        else:
            if not is_bad(row) or not await _is_deleted(session, metadata):
                return row
        deleted.append(metadata.segment_id.id)
        return None

    rows, failed = await in_turn(segments, done)
    errors: list[Document] = [
        {
            "segment_id": metadata.segment_id.id,
            "error_reason": error.reason.value,
            "error": error.message,
        }
        for metadata, error in failed
    ]
    return Outcomes(rows=[row for row in rows if row is not None], deleted=deleted, errors=errors)


async def _is_deleted(session: Session, metadata: segment_pb2.RemoteLogSegmentMetadata) -> bool:
    peer = session.peer(Role.METADATA)
    stub = RemoteLogMetadataServiceStub(peer.channel)
    request = metadata_pb2.GetSegmentHistoryRequest(segment_id=metadata.segment_id)
    events = (await peer.ask(stub.GetSegmentHistory, request)).events
    return bool(events) and events[-1].to_state in _DELETED
