"""gRPC front end of `RecoveryStore`, which exports cluster manifests and rebuilds the database."""

from collections.abc import AsyncIterator
from dataclasses import asdict, replace
from itertools import islice
from typing import Final

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as pb
from aquifer.metadata.v1.cluster_recovery_service_pb2_grpc import ClusterRecoveryServiceServicer
from aquifer_core.bounds.services import (
    LOCAL_LOGS_REPORT,
    REQUEST_ELEMENTS,
    SEGMENT_EPOCHS,
    check_topic_names,
)
from aquifer_core.cluster_metadata.hand_over import HandOver
from aquifer_core.cluster_metadata.recovery import LocalLog, join_manifest, split_manifest
from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.shards import MAX_SHARDS
from aquifer_rpc.convert import segment_metadata_from_pb, tip_from_pb, uuid_from_pb
from aquifer_rpc.convert.health import gap_from_pb
from aquifer_rpc.convert.journal import chunk_from_pb, log_from_pb

from aquifer_metadata.domain.recovery import ports

_MAX_IN_BULK: Final = 1000
_PAGE_TOPICS: Final = 5000
"""Topics per page of a restore's result, which takes 3.4 MB with the longest names."""


class ClusterRecoveryServicer(ClusterRecoveryServiceServicer):
    """Serves `ClusterRecoveryService`."""

    def __init__(
        self,
        store: ports.RecoveryStore,
        segments: ports.RebuiltSegments,
        kept_starts: ports.KeptStartCopies,
    ) -> None:
        self._store = store
        self._segments = segments
        self._kept_starts = kept_starts

    async def ExportKeptStarts(
        self, request: pb.ExportKeptStartsRequest, context: object
    ) -> AsyncIterator[pb.ExportKeptStartsResponse]:
        async for cluster_id, page in self._kept_starts.export():
            yield pb.ExportKeptStartsResponse(cluster_id=cluster_id, page=page)

    async def RestoreKeptStarts(
        self, request: pb.RestoreKeptStartsRequest, context: object
    ) -> pb.RestoreKeptStartsResponse:
        _check_count(len(request.trashed_topic_ids), "topics")
        trashed = [uuid_from_pb(each, "trashed_topic_ids") for each in request.trashed_topic_ids]
        await self._kept_starts.restore(request.page, is_own=request.is_own, trashed=trashed)
        return pb.RestoreKeptStartsResponse()

    async def RecordTrashedEnds(
        self, request: pb.RecordTrashedEndsRequest, context: object
    ) -> pb.RecordTrashedEndsResponse:
        """Records where each partition's segments in the trash end, and how long they are kept."""
        _check_count(len(request.ends), "partitions")
        ends = [
            ports.TrashedEnd(
                partition=tip_from_pb(end.partition),
                end_offset=end.end_offset,
                deleted_ms=end.deleted_ms,
                keep_ms=end.keep_ms,
            )
            for end in request.ends
        ]
        await self._kept_starts.record_trashed_ends(ends)
        return pb.RecordTrashedEndsResponse()

    async def FindRecordedPartitions(
        self, request: pb.FindRecordedPartitionsRequest, context: object
    ) -> pb.FindRecordedPartitionsResponse:
        _check_count(len(request.partitions), "partitions")
        indexes = await self._segments.recorded(list(map(tip_from_pb, request.partitions)))
        return pb.FindRecordedPartitionsResponse(indexes=indexes)

    async def AppendRebuiltSegments(
        self, request: pb.AppendRebuiltSegmentsRequest, context: object
    ) -> pb.AppendRebuiltSegmentsResponse:
        """Records runs of segments that a rebuild has found, and returns which runs were recorded.

        An empty run counts as one segment toward the request's limit.
        """
        _check_count(sum(len(run.segments) or 1 for run in request.runs), "segments")
        runs = [list(map(segment_metadata_from_pb, run.segments)) for run in request.runs]
        for run in filter(None, runs):
            check_topic_names(run[0].topic_id_partition.topic)
            SEGMENT_EPOCHS.check(max(len(segment.segment_leader_epochs) for segment in run))
        return pb.AppendRebuiltSegmentsResponse(appended_runs=await self._segments.append(runs))

    async def DescribeRecovery(
        self, request: pb.DescribeRecoveryRequest, context: object
    ) -> pb.DescribeRecoveryResponse:
        return pb.DescribeRecoveryResponse(**asdict(await self._store.status()))

    async def ExportManifest(
        self, request: pb.ExportManifestRequest, context: object
    ) -> AsyncIterator[pb.ExportManifestResponse]:
        """Streams a new cluster manifest in parts, each with the export's summary fields.

        If the stored manifest is still current, or the new one is too large (`used_percent` is 100
        or more), the only message is a summary without data.

        Raises:
            InvalidRequestError: The manifest is too large and the caller has not set
                `accepts_summary`, or the caller must wait for the mirrors of several journal shards
                and has not set `accepts_shards`.
        """
        export = await self._store.export(
            request.cluster_id,
            request.stored_sequence,
            skip_unchanged=request.skip_unchanged,
            is_awaited=request.is_awaited,
        )
        if export.used_percent >= 100 and not request.accepts_summary:
            raise InvalidRequestError(
                f"the cluster manifest has {export.used_percent} % of its largest size; delete unused consumer groups"
            )
        if export.other_journal_sequences and not request.accepts_shards:
            raise InvalidRequestError(
                "the journal has several shards, for which the caller must wait; set `accepts_shards`"
            )
        if not export.data and (export.is_unchanged or export.used_percent):
            yield pb.ExportManifestResponse(**export._asdict())
        for part in split_manifest(export.data):
            yield pb.ExportManifestResponse(**export._replace(data=part)._asdict())

    async def RestoreCluster(
        self, request_iterator: AsyncIterator[pb.RestoreClusterRequest], context: object
    ) -> pb.RestoreClusterResponse:
        """Restores the cluster from a streamed manifest, and returns what was restored.

        The first request has the options. Any request may carry a part of the manifest or a
        converted topic's hand-over. With `first_topic`, the response has only one page of each
        list.
        """
        hand_overs: list[HandOver] = []

        async def parts() -> AsyncIterator[pb.RestoreClusterRequest]:
            async for request in request_iterator:
                if request.hand_over:
                    hand_overs.append(HandOver.decode(request.hand_over))
                    REQUEST_ELEMENTS.check(len(hand_overs))
                yield request

        first, data = await join_manifest(parts())
        if first is None:
            raise InvalidRequestError("the request stream is empty; send the options first")
        options = ports.RestoreOptions(
            dry_run=first.dry_run,
            sequence=first.sequence,
            stored_sequence=first.stored_sequence,
            brokers=tuple(first.brokers),
            segment_brokers=tuple(first.segment_brokers),
            default_cluster_id=first.default_cluster_id,
            owner_version=first.owner_version,
            caller_claims=first.caller_claims,
            unproven_topic_ids=[
                uuid_from_pb(topic_id, "unproven_topic_ids")
                for topic_id in first.unproven_topic_ids
            ],
            restores_journal=first.restores_journal,
            restores_shards=first.restores_shards,
            hand_overs=hand_overs,
        )
        result = await self._store.restore(data, options)
        if first.HasField("first_topic"):
            return _page(result, first.first_topic)
        return pb.RestoreClusterResponse(**asdict(result))

    async def RestoreJournal(
        self, request: pb.RestoreJournalRequest, context: object
    ) -> pb.RestoreJournalResponse:
        """Stores one part of a rebuilt journal.

        A part has logs and their journal *chunks*, each of which lists a run of a log's batches. It
        may also have the *head* of each shard, which is the shard's last round, and the list of the
        WAL files that the rebuild has read.
        """
        check_topic_names(*(log.topic for log in request.logs))
        if not all(0 <= shard < MAX_SHARDS for shard in (request.shard, *request.other_heads)):
            raise InvalidRequestError(f"shards are numbered from 0 to {MAX_SHARDS - 1}")
        head = request.head
        await self._store.restore_journal(
            ports.JournalPart(
                version=request.version,
                wal_epoch=request.wal_epoch,
                logs=[
                    ports.RestoredLog(
                        log_from_pb(log.log),
                        log.topic,
                        log.rewind_offset,
                        log.producers_position,
                        list(map(gap_from_pb, log.gaps)),
                    )
                    for log in request.logs
                ],
                chunks=list(map(chunk_from_pb, request.chunks)),
                head=Head(head.sequence, head.hash) if request.HasField("head") else None,
                shard=request.shard,
                other_heads={
                    shard: Head(other.sequence, other.hash)
                    for shard, other in request.other_heads.items()
                },
                read_files=(
                    request.read_files.SerializeToString()
                    if request.HasField("read_files")
                    else None
                ),
            )
        )
        return pb.RestoreJournalResponse()

    async def ListReadWalFiles(
        self, request: pb.ListReadWalFilesRequest, context: object
    ) -> AsyncIterator[pb.ListReadWalFilesResponse]:
        for version, data in await self._store.read_wal_files():
            yield pb.ListReadWalFilesResponse(
                version=version, read_files=pb.ReadWalFiles.FromString(data)
            )

    async def GiveUpLateWalFiles(
        self, request: pb.GiveUpLateWalFilesRequest, context: object
    ) -> pb.GiveUpLateWalFilesResponse:
        await self._store.forget_read_wal_files()
        return pb.GiveUpLateWalFilesResponse()

    async def ReportLocalLogs(
        self, request: pb.ReportLocalLogsRequest, context: object
    ) -> pb.ReportLocalLogsResponse:
        """Checks a starting broker's logs, and tells the broker whether it may start."""
        report = ports.LogReport(
            broker_id=request.broker_id,
            cluster_id=request.cluster_id,
            logs=list(map(_local_log, request.logs)),
            strays=list(map(_local_log, request.strays)),
        )
        return pb.ReportLocalLogsResponse(**asdict(await self._store.report(report)))

    async def ReportLocalLogsInParts(
        self, request_iterator: AsyncIterator[pb.ReportLocalLogsInPartsRequest], context: object
    ) -> pb.ReportLocalLogsInPartsResponse:
        """Joins a streamed report of a broker's logs, and handles it as `ReportLocalLogs` does."""
        whole, size_bytes = pb.ReportLocalLogsRequest(), 0
        async for request in request_iterator:
            size_bytes += request.ByteSize()
            whole.MergeFrom(request.part)
            LOCAL_LOGS_REPORT.check(size_bytes)
            REQUEST_ELEMENTS.check(len(whole.logs) + len(whole.strays))
        if not size_bytes:
            raise InvalidRequestError("the request stream is empty; send the report")
        return pb.ReportLocalLogsInPartsResponse(result=await self.ReportLocalLogs(whole, context))


def _check_count(count: int, what: str) -> None:
    if count > _MAX_IN_BULK:
        raise InvalidRequestError(
            f"a request has at most {_MAX_IN_BULK} {what}; send them in parts"
        )


def _page(result: ports.RestoreResult, start: int) -> pb.RestoreClusterResponse:
    """Returns a restore's result with each list cut to `_PAGE_TOPICS` entries from index `start`.

    The response's `next_topic` is the start of the next page, or 0 after the last page.
    """
    end = start + _PAGE_TOPICS
    page = replace(
        result,
        topics=result.topics[start:end],
        topic_ids=result.topic_ids[start:end],
        dropped_topics=result.dropped_topics[start:end],
        retention_ms=dict(islice(result.retention_ms.items(), start, end)),
        known_logs=result.known_logs[start:end],
        excluded_topic_ids=result.excluded_topic_ids[start:end],
        trashed_topics=dict(islice(result.trashed_topics.items(), start, end)),
        trashed_logs=result.trashed_logs[start:end],
    )
    longest = max(
        len(result.topics),
        len(result.dropped_topics),
        len(result.known_logs),
        len(result.excluded_topic_ids),
        len(result.trashed_topics),
        len(result.trashed_logs),
    )
    has_more = longest > end
    return pb.RestoreClusterResponse(**asdict(page), next_topic=end if has_more else 0)


def _local_log(log: pb.LocalLog) -> LocalLog:
    return LocalLog(
        topic=log.topic,
        topic_id=log.topic_id and str(uuid_from_pb(log.topic_id, "logs.topic_id")),
        partition=log.partition,
        leader_epoch=log.leader_epoch,
        start_offset=log.start_offset,
        modified_ms=log.modified_ms,
        empty=log.empty,
        diskless=log.diskless,
        active_base_offset=log.active_base_offset,
    )
