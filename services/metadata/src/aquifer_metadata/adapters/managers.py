"""In-process RemoteLogMetadataManager plugin, configured with string properties."""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Any, NoReturn, cast, get_args

from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import SegmentEvent
from aquifer_core.properties import Properties, refused
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_rpc.client.witness import PLUGIN_WITNESS
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.request_context import sampled_trace_id

from aquifer_metadata.adapters.embedded_guard import EmbeddedGuard
from aquifer_metadata.adapters.postgres.cluster.change_log import initialize_cluster
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.engine.session import Pooling
from aquifer_metadata.adapters.postgres.engine.tracing import trace_statements
from aquifer_metadata.adapters.postgres.recovery.positions import SqlPositionStore
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.remote_log.ownership import SqlSegmentOwnership
from aquifer_metadata.adapters.postgres.schema import check_schema, migrate
from aquifer_metadata.domain.rollback import RollbackDetector

_FIELDS_BY_NUMERIC_PROPERTY = {
    "pool.size": "pool_size",
    "statement.timeout.ms": "statement_timeout_ms",
    "lock.timeout.ms": "lock_timeout_ms",
    "retry.after.ms": "retry_after_ms",
}


def current_trace_id() -> str:
    """The current trace id, as 32 hex digits; empty when it is not traced."""
    return sampled_trace_id()


class SqlRemoteLogMetadataManager(PostgresRemoteLogMetadataManager):
    """Segment metadata in PostgreSQL, accessed directly.

    Like the service, it refuses a database that has lost commits (DATABASE_OUTDATED).

    Properties: `dsn` (as libpq takes it), `auto.migrate` (true), `pooling` (auto), `pool.size`
    (10), `statement.timeout.ms` (10000), `lock.timeout.ms` (5000), `retry.after.ms` (500).
    """

    def __init__(self) -> None:
        self._stack = AsyncExitStack()
        self._open = False

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Migrates the schema if `auto.migrate` is set, connects, and starts the rollback checks.

        The base class is initialized here, because it needs the open database.

        Raises:
            InvalidConfigurationError: a property is unknown, missing or invalid, or the plugin is
                already configured.
            PreconditionError: the schema version does not match.
            RemoteStorageUnavailableError: PostgreSQL does not respond.
        """
        if self._open:
            raise InvalidConfigurationError("already configured; create a new instance")
        options, auto_migrate = _options(configs)
        if auto_migrate:
            await migrate(options)
        async with AsyncExitStack() as stack:
            database = await stack.enter_async_context(Database(options))
            trace_statements(database.engine.sync_engine)
            await check_schema(database)
            signal = await stack.enter_async_context(ChangeSignal(database))
            await initialize_cluster(database)
            detector = RollbackDetector(SqlPositionStore(database), SystemClock())
            await stack.enter_async_context(
                SupervisedLoop(
                    "rollback detection",
                    detector.verify,
                    interval_s=1.0,
                    backoff_max_s=2.0,
                    run_deadline_s=options.statement_timeout_ms / 1000,
                )
            )
            guarded = database.guarded_by(EmbeddedGuard(detector, PLUGIN_WITNESS.get()))
            super().__init__(guarded, signal, clock=SystemClock(), trace_id=current_trace_id)
            self._ownership = SqlSegmentOwnership(database)
            # Everything has opened, so it stays open until `close`.
            self._stack = stack.pop_all()
        self._open = True

    async def add_remote_log_segment_metadata(
        self, metadata: RemoteLogSegmentMetadata, *, leader_epoch: int | None = None
    ) -> None:
        """Records a new segment, unless the cluster keeps segment metadata in the metadata topic."""
        await self._ownership.check([metadata.topic_id_partition], write=True)
        await super().add_remote_log_segment_metadata(metadata, leader_epoch=leader_epoch)

    async def update_remote_log_segment_metadata(
        self, update: RemoteLogSegmentMetadataUpdate, *, leader_epoch: int | None = None
    ) -> None:
        """Updates a segment, unless the cluster keeps segment metadata in the metadata topic."""
        await self._ownership.check([update.segment_id.topic_id_partition], write=True)
        await super().update_remote_log_segment_metadata(update, leader_epoch=leader_epoch)

    async def record_deletions(
        self, topic_id_partition: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        """Records a deletion step of many segments; refused while the metadata topic is in use."""
        await self._ownership.check([topic_id_partition], write=True)
        return await super().record_deletions(topic_id_partition, ids, step)

    async def put_remote_partition_delete_metadata(
        self, metadata: RemotePartitionDeleteMetadata
    ) -> None:
        """Records a step of a partition's deletion; refused while the metadata topic is in use."""
        await self._ownership.check([metadata.topic_id_partition], write=True)
        await super().put_remote_partition_delete_metadata(metadata)

    async def segment_history(self, segment_id: RemoteLogSegmentId) -> list[SegmentEvent]:
        """Returns a segment's events. A scrub deletes on this evidence, so it is guarded like a write."""
        await self._ownership.check([segment_id.topic_id_partition], write=False)
        return await super().segment_history(segment_id)

    def __getattr__(self, name: str) -> NoReturn:
        """Explains that the plugin is not configured, since `configure` sets most attributes."""
        if name.startswith("__"):
            raise AttributeError(name)
        raise InvalidConfigurationError("not configured yet; call configure first")

    async def close(self) -> None:
        """Releases all resources; idempotent."""
        await self._stack.aclose()


def _options(configs: Mapping[str, str]) -> tuple[DatabaseOptions, bool]:
    """Parses the plugin's properties, and returns the database options and `auto.migrate`."""
    properties = Properties(configs)
    properties.refuse_unknown(("dsn", "auto.migrate", "pooling", *_FIELDS_BY_NUMERIC_PROPERTY))
    if not configs.get("dsn"):
        raise refused(
            "dsn", "dsn is missing; set it to postgresql://user:password@host:port/database"
        )
    numbers: dict[str, Any] = {
        field: properties.positive(key, default=0)  # The key is set, so the default is not used.
        for key, field in _FIELDS_BY_NUMERIC_PROPERTY.items()
        if key in configs
    }
    auto_migrate = properties.boolean("auto.migrate", True)
    pooling = cast(Pooling, configs.get("pooling", "auto"))
    if pooling not in get_args(Pooling):
        raise refused("pooling", f"pooling={pooling} is invalid; use auto, session or transaction")
    return DatabaseOptions(dsn=configs["dsn"], pooling=pooling, **numbers), auto_migrate
