"""Assembles the manager's tasks, scheduler and operator queries."""

import tempfile
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import IO

from aquifer_core.errors import ErrorReason
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.backoff import Backoff

from aquifer_manager.app.capabilities import MetadataCapabilities
from aquifer_manager.domain.copy.leader_repairs import LeaderRepairs
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.copy.task import CopyTask
from aquifer_manager.domain.copy.upload_slots import UploadSlots
from aquifer_manager.domain.explain.explainer import Explainer
from aquifer_manager.domain.explain.reading import ReadExplainer
from aquifer_manager.domain.fetch.fetcher import FETCH_BACKOFF
from aquifer_manager.domain.partitions.batched_describes import BatchedBrokers
from aquifer_manager.domain.partitions.expected_describes import ExpectedDescribes
from aquifer_manager.domain.partitions.leader_log import DeclareStarts, LeaderLogs
from aquifer_manager.domain.partitions.log_observer import LogObserver
from aquifer_manager.domain.partitions.new_leaders import NewLeaders
from aquifer_manager.domain.partitions.raised_starts import RaisedStarts
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.summaries import SummaryLookup
from aquifer_manager.domain.partitions.topic_config import RetentionOverrides
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.remote_index.follower_task import FollowerTask
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.remote_log_manager import ManagerParts
from aquifer_manager.domain.retention.deletion_failures import DeletionFailures
from aquifer_manager.domain.retention.expiration_task import ExpirationTask
from aquifer_manager.domain.retention.partition_deletion_task import PartitionDeletionTask
from aquifer_manager.domain.retention.partition_deletions import PartitionDeletions
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion
from aquifer_manager.domain.rewrite.inputs import Inputs
from aquifer_manager.domain.rewrite.replacer import Replacer
from aquifer_manager.domain.rewrite.run import RewriteParts
from aquifer_manager.domain.rewrite.successors import Successors
from aquifer_manager.domain.rewrite.task import FindKeptStart, RewriteTask
from aquifer_manager.domain.scheduling.lane import LaneSettings, TaskRunner
from aquifer_manager.domain.scheduling.pauses import PausedTasks
from aquifer_manager.domain.scheduling.scheduler import Scheduler
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskOutcome, TaskType
from aquifer_manager.domain.scrub.repair import ScrubRepair
from aquifer_manager.domain.scrub.task import ScrubTask
from aquifer_manager.settings import ManagerSettings

_LOOK_AHEAD_S = 1.0
_PAUSES_FRESH_S = 1.0
_DELETIONS_PER_THREAD = 4
"""Partitions with few segments each fill the store's bulk requests only if many are deleted at once."""
_SCRATCH_MEMORY_BYTES = 1 << 20
_REWRITE_TIMEOUT_S = 24 * 3600.0
"""The timeout is long because one compaction pass reads a whole partition. Each of its calls has its own deadline."""


class PartsFactory:
    """Builds the manager's registry of partitions, its tasks, their scheduler and the explainer.

    The constructor creates the components that these share.
    """

    def __init__(
        self,
        settings: ManagerSettings,
        storage: RemoteStorageManager,
        metadata: RemoteLogMetadataManager,
        brokers: BatchedBrokers,
        failures: DeletionFailures,
        *,
        capabilities: MetadataCapabilities,
        indexes: RemoteIndexes,
        clock: Clock,
        telemetry: Telemetry,
        require_store: Callable[[], Awaitable[None]] | None = None,
        declare_starts: DeclareStarts | None = None,
        find_kept_start: FindKeptStart | None = None,
    ) -> None:
        """Creates the shared components. The last three arguments need Aquifer's own services.

        Args:
            require_store: Raises if storage uses the wrong store.
            declare_starts: Tells the audit that retention is raising log starts.
            find_kept_start: Returns the offset from which the trash keeps a partition's records.
        """
        self._settings = settings
        self._storage = storage
        self._metadata = metadata
        self._brokers = brokers
        self._failures = failures
        self._replacement = capabilities.replacement
        self._summaries = SummaryLookup(metadata, capabilities.summaries)
        self._indexes = indexes
        self._clock = clock
        self._telemetry = telemetry
        self._require_store = require_store
        self._find_kept_start = find_kept_start
        self.overrides = RetentionOverrides(
            minutes=settings.retention_minutes, size_bytes=settings.retention_bytes
        )
        self._registry = Registry(lease_ms=settings.lease_ms, clock=clock)
        self._pauses = PausedTasks(
            capabilities.pauses,
            clock=clock,
            fresh_for_s=max(settings.task_interval_ms / 1000, _PAUSES_FRESH_S),
        )
        self._new_leaders = NewLeaders(self._registry, self._pauses.is_paused)
        self._logs = LeaderLogs(
            self._registry,
            brokers,
            metadata,
            self._summaries,
            indexes,
            declare_starts=declare_starts,
            new_leaders=self._new_leaders,
        )
        self._observer = LogObserver(self._registry, brokers, clock=clock)
        self.deletion = SegmentDeletion(
            storage,
            metadata,
            failures,
            clock=clock,
            telemetry=telemetry,
            require_store=require_store,
        )
        self._uploads = UploadSlots(
            per_broker=settings.copy_runs_per_broker,
            stalled_after_s=settings.copy_stalled_after_ms / 1000,
            clock=clock,
        )
        self._copies = SegmentCopy(
            metadata,
            self.deletion,
            uploads=self._uploads,
            indexes=indexes,
            clock=clock,
            backoff=FETCH_BACKOFF,
            require_store=require_store,
        )
        self._copy_limits = CopyRateLimits(
            settings.copy_max_bytes_per_second, clock=clock, window_s=settings.quota_window_seconds
        )

    def build(self) -> ManagerParts:
        """Build the components; call it once."""
        expiration, rewrites = self._expiration(), self._rewrites()
        scheduler = self._scheduler(expiration, rewrites)
        return ManagerParts(
            registry=self._registry,
            scheduler=scheduler,
            brokers=self._brokers,
            deletions=PartitionDeletions(self._metadata, scheduler.add, clock=self._clock),
            expiration=expiration,
            new_leaders=self._new_leaders,
            copy_limits=self._copy_limits,
            scrub=self._scrub(),
            repairs=LeaderRepairs(
                self._registry,
                self._logs,
                copies=self._copies,
                deletion=self.deletion,
                limits=self._copy_limits,
                clock=self._clock,
            ),
            observer=self._observer,
            raised_starts=RaisedStarts(self._metadata),
            explainer=Explainer(
                self._registry,
                scheduler,
                self._logs,
                self._metadata,
                expiration,
                failures=self._failures,
                reading=ReadExplainer(self._storage, self._metadata),
                pauses=self._pauses,
                clock=self._clock,
                rewrites=rewrites,
            ),
            pauses=self._pauses,
            clock=self._clock,
        )

    def _expiration(self) -> ExpirationTask:
        settings = self._settings
        return ExpirationTask(
            self._registry,
            self._logs,
            self._metadata,
            self.deletion,
            self._copies,
            summaries=self._summaries,
            successors=Successors(self._storage, self._metadata),
            clock=self._clock,
            telemetry=self._telemetry,
            overrides=self.overrides,
            copy_abandoned_after_ms=settings.copy_abandoned_after_ms,
        )

    def _rewrites(self) -> RewriteTask | None:
        """Builds the task that merges and compacts remote segments.

        Returns None if the metadata plugin cannot replace segments.
        """
        settings, clock, metadata = self._settings, self._clock, self._metadata
        if self._replacement is None:
            return None
        quota = ByteQuota(
            settings.rewrite_max_bytes_per_second, reason=ErrorReason.COPY_QUOTA, clock=clock
        )
        parts = RewriteParts(
            registry=self._registry,
            inputs=Inputs(self._storage, quota, clock),
            replacer=Replacer(
                self._replacement, self._storage, self.deletion, self._indexes, self._require_store
            ),
            scratch=self.scratch_file,
            buffer_bytes=settings.compaction_buffer_bytes,
            clock=clock,
            telemetry=self._telemetry,
        )
        return RewriteTask(
            parts,
            self._logs,
            metadata,
            overrides=self.overrides,
            may_merge=settings.merge_segments,
            find_kept_start=self._find_kept_start,
        )

    def scratch_file(self) -> IO[bytes]:
        """Opens an empty file that is gone once it is closed."""
        return tempfile.SpooledTemporaryFile(
            _SCRATCH_MEMORY_BYTES, dir=str(self._settings.data_dir)
        )

    def _scheduler(self, expiration: ExpirationTask, rewrites: RewriteTask | None) -> Scheduler:
        """Builds the scheduler, and connects it to the components that wake its tasks.

        Each type of task has a *lane*, a limited number of slots for concurrent runs. A stalled
        upload lends its slot to another copy. The brokers' logs are described in advance for tasks
        that are due soon.
        """
        runners = {
            TaskType.COPY: self._copy().run,
            TaskType.EXPIRATION: expiration.run,
            TaskType.FOLLOWER: FollowerTask(
                self._registry, self._brokers, self._metadata, self._summaries, self._indexes
            ).run,
            TaskType.PARTITION_DELETION: self._partition_deletion().run,
        }
        lanes = dict.fromkeys(runners, _lane(self._settings))
        lanes[TaskType.PARTITION_DELETION] = replace(
            _lane(self._settings), size=_DELETIONS_PER_THREAD * self._settings.thread_pool_size
        )
        if rewrites is not None:
            runners[TaskType.REWRITE] = rewrites.run
            lanes[TaskType.REWRITE] = replace(
                _lane(self._settings), run_timeout_s=_REWRITE_TIMEOUT_S
            )
        scheduler = Scheduler(
            {kind: partial(self._observed, runner) for kind, runner in runners.items()},
            lanes,
            clock=self._clock,
            stop_grace_s=self._settings.stop_grace_ms / 1000,
            lent={TaskType.COPY: self._uploads.lent},
            on_asked=self._brokers.forget_answers,
            gate=self._pauses,
        )
        # An idle task is woken when its log changes, or when another task finds work for it.
        self._observer.on_change = scheduler.activate
        self._logs.activate = lambda key: scheduler.activate([key])
        self._uploads.watch(
            on_free=lambda key: scheduler.due_now([key]),
            on_lent=lambda: scheduler.wake(TaskType.COPY),
            has_room=lambda: scheduler.has_room(TaskType.COPY),
        )
        expected = ExpectedDescribes(
            self._registry,
            scheduler.due_within,
            clock=self._clock,
            horizon_s=_LOOK_AHEAD_S,
            # A copy run asks for one segment more than it copies, to learn whether work remains.
            copy_max_segments=self._settings.copy_segments_per_run + 1,
        )
        self._brokers.expect(expected.at)
        return scheduler

    async def _observed(self, runner: TaskRunner, key: TaskKey) -> TaskOutcome:
        """Runs a task. If the task becomes idle, the observer watches its log for a change."""
        outcome = await runner(key)
        if outcome.idle and outcome.idle.layout is not None:
            self._observer.note_idle(key, outcome.idle.layout)
        return outcome

    def _scrub(self) -> ScrubTask:
        repair = ScrubRepair(
            self._registry,
            self._logs,
            self._storage,
            self._metadata,
            copies=self._copies,
            deletion=self.deletion,
            limits=self._copy_limits,
            clock=self._clock,
        )
        return ScrubTask(
            self._storage,
            self._metadata,
            repair,
            clock=self._clock,
            telemetry=self._telemetry,
            grace_ms=self._settings.scrub_grace_ms,
        )

    def _copy(self) -> CopyTask:
        return CopyTask(
            self._registry,
            self._logs,
            self._copies,
            self._copy_limits,
            uploads=self._uploads,
            clock=self._clock,
            telemetry=self._telemetry,
            segments_per_run=self._settings.copy_segments_per_run,
            segments_at_once=self._settings.copy_segments_at_once,
        )

    def _partition_deletion(self) -> PartitionDeletionTask:
        return PartitionDeletionTask(
            self._metadata,
            self.deletion,
            clock=self._clock,
            telemetry=self._telemetry,
            copy_abandoned_after_ms=self._settings.copy_abandoned_after_ms,
        )


def _lane(settings: ManagerSettings) -> LaneSettings:
    """Returns the scheduler's default settings for one type of task."""
    return LaneSettings(
        size=settings.thread_pool_size,
        interval_s=settings.task_interval_ms / 1000,
        backoff=Backoff(
            initial_ms=settings.task_retry_backoff_ms,
            max_ms=settings.task_retry_backoff_max_ms,
            jitter=settings.task_retry_jitter,
        ),
        run_timeout_s=settings.task_timeout_ms / 1000,
    )
