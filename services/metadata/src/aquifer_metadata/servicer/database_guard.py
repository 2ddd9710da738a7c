"""Checks around every RPC that the database has lost no commits and that the caller is new enough,
and returns its position to the caller.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Final

from aquifer.metadata.v1.cluster_metadata_service_pb2 import WatchClusterMetadataResponse
from aquifer.metadata.v1.segment_watch_service_pb2 import WatchSegmentsResponse
from aquifer_core.cluster_metadata.database_position import (
    POSITION_HEADER,
    RECOVERY_HEADER,
    DatabasePosition,
)
from aquifer_core.cluster_metadata.identity import IDENTITY_HEADER
from aquifer_core.errors import AquiferError, ErrorReason, UnavailableError
from aquifer_core.upgrade.level import check_level
from aquifer_core.upgrade.previous_release import level_of_caller
from aquifer_rpc.server.guard import GuardedCall

from aquifer_metadata.domain.rollback import RollbackDetector
from aquifer_metadata.domain.roster.level import LevelKeeper

_NO_NEW_POSITION: Final = (
    *("Describe", "Fetch", "Find", "Get", "Is", "List", "Sample", "Summarize", "Sync"),
    # An idle or waiting process repeats these. Their loss is harmless, and must not cost a rebuild.
    *("Heartbeat", "ClaimBrokerId", "ClaimShards", "ReportClock", "ReportLocalLogs"),
    *("ExpireTransactions", "ApplyWalReport", "AdmitNewCluster", "ReportKafka", "ClaimKafka"),
    *("ReportReadReplica", "RecordKnownBounds", "ClaimLinks", "AwaitManifest", "EndManifestTurn"),
    # These commit a position themselves, except in a dry run.
    *("RestoreCluster", "CompleteSegmentRebuild", "AppendRound"),
)
"""Prefixes of unary RPCs; all others count as changes."""

_PART_OF_RECOVERY: Final = frozenset(
    {
        *("DescribeDatabase", "DescribeRecovery", "RestoreCluster", "CompleteSegmentRebuild"),
        *("ReportLocalLogs", "ReportLocalLogsInParts", "UnregisterBroker"),
        # The storage service must start for the rebuild.
        *("GetStoreBinding", "PutStoreBinding", "SampleSegments", "DescribeOwner"),
        "AdmitNewCluster",
    }
)

_UNGUARDED: Final = frozenset({"ReportProcess", "DescribeRoster", "ForgetReplica"})
"""The roster corrects itself in any database, and behind a pooler each check would cost a statement."""
_TAKE_UP_WORK: Final = frozenset(
    {
        *("AllocateBrokerId", "ClaimBrokerId", "ClaimKafkaTopics", "ClaimShards", "ClaimLinks"),
        # A storage service changes nothing without the first, and a manager releases no WAL file
        # and writes no manifest without these.
        *("DescribeOwner", "ApplyWalReport", "DescribeEpochUse", "ExportManifest"),
    }
)
"""The calls that a process which is too old for the cluster level is refused. Other calls stay open
to users' programs of any release.
"""
_FOLLOWED_BY_REPLICAS: Final = frozenset(
    {"ListSourceTopics", "ListSourceChanges", "DescribeSourceRanges", "DescribeSourceEnds"}
)
_CHANGE_HISTORY: Final = frozenset({"RestoreCluster", "AdmitNewCluster"})
_MAY_MARK_OUTDATED: Final = frozenset(
    {
        "ReportLocalLogs",
        "ReportLocalLogsInParts",
        "ExportManifest",
        "ClaimManifestTurn",
        "RequireRound",
    }
)


class DatabaseGuard:
    """Implements `CallGuard`.

    The database is compared after the handler as well as before it, because a failover may happen in between.
    """

    def __init__(self, detector: RollbackDetector, levels: LevelKeeper | None = None) -> None:
        self._detector = detector
        self._levels = levels

    async def unary[T](self, call: GuardedCall, handle: Callable[[], Awaitable[T]]) -> T:
        if call.name in _UNGUARDED:
            return await handle()
        detector, is_admitted = self._detector, await self._admit(call)
        mark = detector.mark
        try:
            response = await handle()
        except AquiferError as error:
            if is_admitted:
                await self._cover_error(call, error)
            raise
        asks_identity = call.name == "DescribeClocks" and RECOVERY_HEADER in call.headers()
        if asks_identity or call.name in _CHANGE_HISTORY:
            await detector.refresh()
        is_change = not call.name.startswith(_NO_NEW_POSITION)
        cover = partial(detector.cover_change, mark) if is_change else detector.cover_read
        trailers = {}
        if is_admitted and await _is_trusted(call, cover()) and detector.position is not None:
            trailers[POSITION_HEADER] = str(detector.position)
        call.set_trailers(trailers | {IDENTITY_HEADER: detector.identity})
        return response

    async def stream[T](self, call: GuardedCall, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
        async with aclosing(responses):
            if not await self._admit(call):
                async for response in responses:
                    yield response
                return
            try:
                async for response in responses:
                    if isinstance(response, WatchClusterMetadataResponse):
                        if await _is_trusted(call, self._detector.cover_cluster()):
                            response.database_position = str(self._detector.position)
                            response.cluster_identity = self._detector.identity
                    else:
                        await _is_trusted(call, self._detector.cover_read())
                        if isinstance(response, WatchSegmentsResponse):
                            response.history = self._detector.identity
                    yield response
            except AquiferError as error:
                await self._cover_error(call, error)
                raise
        # The end of a listing says that there is nothing more.
        await _is_trusted(call, self._detector.cover_read())

    async def _admit(self, call: GuardedCall) -> bool:
        headers = call.headers()
        await self._detector.require_identity(headers.get(IDENTITY_HEADER, ""))
        if self._levels and call.name in _TAKE_UP_WORK and not call.is_viewer:
            supported = level_of_caller(headers.get("user-agent", ""))
            if supported is not None:
                check_level("this process", supported, self._levels.level)
        seen = DatabasePosition.parse(headers.get(POSITION_HEADER, ""))
        if seen is not None and call.is_viewer:
            if call.name in _FOLLOWED_BY_REPLICAS:
                await self._detector.require_position(seen)
            seen = None
        caller = "" if seen is None else call.context.peer()
        return await _is_trusted(call, self._detector.admit(seen, caller))

    async def _cover_error(self, call: GuardedCall, error: AquiferError) -> None:
        """Checks the database after a failed call too, because an error such as NOT_FOUND also
        describes its contents.
        """
        if call.name in _MAY_MARK_OUTDATED:
            await self._detector.refresh()
        elif not isinstance(error, UnavailableError):
            await _is_trusted(call, self._detector.cover_read())


async def _is_trusted(call: GuardedCall, check: Awaitable[None]) -> bool:
    """Runs a check, and returns False if it fails but the call is part of a recovery and is served anyway.

    Such a call gets no position, so that its caller keeps the evidence of the loss.
    """
    try:
        await check
    except UnavailableError as error:
        is_exempt = call.name in _PART_OF_RECOVERY or RECOVERY_HEADER in call.headers()
        if not is_exempt or error.reason is not ErrorReason.DATABASE_OUTDATED:
            raise
        return False
    return True
