"""Checks around every RPC that the database has lost no commits, and that the caller is new enough.

A *position* is a point in the database's history. A caller sends the newest position that it has
seen, and gets a new one with the response. A database that lacks such a position is *outdated*. To
*cover* a change is to commit a new position after it; to cover a read is to check that the database
is still not outdated. A call is *admitted* if the check before its handler passes. The calls of a
recovery are served even if it fails.

The *identity* names the cluster and its last rebuild. A *viewer* is a caller with a read-only role,
such as a read replica.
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
        """Runs a unary call between two checks of the database.

        The response's trailers carry the identity and, unless the database is outdated, its
        position.
        """
        if call.name in _UNGUARDED:
            return await handle()
        detector = self._detector
        is_admitted = await self._admit(
            call
        )  # False for a recovery's call on an outdated database.
        mark = detector.mark  # Lets `cover_change` notice a failover during the handler.
        try:
            response = await handle()
        except AquiferError as error:
            if is_admitted:
                await self._cover_error(call, error)
            raise
        # Read the identity anew if the call may have changed it, or if a recovery asks for it. A
        # recovery does so by calling `DescribeClocks` with its header.
        asks_identity = call.name == "DescribeClocks" and RECOVERY_HEADER in call.headers()
        if asks_identity or call.name in _CHANGE_HISTORY:
            await detector.refresh()
        is_change = not call.name.startswith(_NO_NEW_POSITION)
        cover = partial(detector.cover_change, mark) if is_change else detector.cover_read
        trailers = {}
        is_covered = is_admitted and await _is_trusted(call, cover())
        if is_covered and detector.position is not None:
            trailers[POSITION_HEADER] = str(detector.position)
        call.set_trailers(trailers | {IDENTITY_HEADER: detector.identity})
        return response

    async def stream[T](self, call: GuardedCall, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
        """Yields a streaming call's responses, and checks the database before each and after the last.

        The responses of watches get the identity, and those of the cluster watch the position too.
        A recovery's call on an outdated database is passed through unchecked.
        """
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
                        # Raises if the database is outdated, unless the call is a recovery's.
                        await _is_trusted(call, self._detector.cover_read())
                        if isinstance(response, WatchSegmentsResponse):
                            # In this message, the identity's field is named `history`.
                            response.history = self._detector.identity
                    yield response
            except AquiferError as error:
                await self._cover_error(call, error)
                raise
        # The end of a listing is information too: it says that the database has nothing more.
        await _is_trusted(call, self._detector.cover_read())

    async def _admit(self, call: GuardedCall) -> bool:
        """Checks a caller's identity, cluster level and position before its call is handled.

        Returns True if the database is trusted, and False if it is outdated but the call is part of
        a recovery. Raises if the call is refused.
        """
        headers = call.headers()
        await self._detector.require_identity(headers.get(IDENTITY_HEADER, ""))
        # A process that is too old for the cluster level may not take up work in the cluster.
        if self._levels and call.name in _TAKE_UP_WORK and not call.is_viewer:
            supported = level_of_caller(headers.get("user-agent", ""))
            if supported is not None:
                check_level("this process", supported, self._levels.level)
        seen = DatabasePosition.parse(headers.get(POSITION_HEADER, ""))
        # A viewer may change nothing, so its position must not mark the database as outdated.
        if seen is not None and call.is_viewer:
            # A read replica is still refused if the database lacks commits that it has seen.
            if call.name in _FOLLOWED_BY_REPLICAS:
                await self._detector.require_position(seen)
            seen = None
        caller = "" if seen is None else call.context.peer()
        return await _is_trusted(call, self._detector.admit(seen, caller))

    async def _cover_error(self, call: GuardedCall, error: AquiferError) -> None:
        """Checks the database after a failed call.

        An error such as NOT_FOUND tells the caller about the database's contents, so it must not
        come from an outdated database either. If the call itself may have marked the database as
        outdated, the detector reads that state at once.
        """
        if call.name in _MAY_MARK_OUTDATED:
            await self._detector.refresh()
        elif not isinstance(error, UnavailableError):
            await _is_trusted(call, self._detector.cover_read())


async def _is_trusted(call: GuardedCall, check: Awaitable[None]) -> bool:
    """Awaits a check of the database, and returns True if it passes.

    If the database is outdated and the call is part of a recovery, it returns False, and the call
    is served anyway. Such a call gets no position, so that its caller keeps the evidence of the
    loss. Any other failure is raised.
    """
    try:
        await check
    except UnavailableError as error:
        is_exempt = call.name in _PART_OF_RECOVERY or RECOVERY_HEADER in call.headers()
        if not is_exempt or error.reason is not ErrorReason.DATABASE_OUTDATED:
            raise
        return False
    return True
