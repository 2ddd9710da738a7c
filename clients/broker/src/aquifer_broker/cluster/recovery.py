"""The broker's part in recovery from a lost or outdated database.

A *stray* is a log directory that was set aside. A recovery may *adopt* it, so that its partition
continues from that log.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import asdict
from itertools import count
from pathlib import Path
from typing import Final

import structlog
from aquifer.metadata.v1 import cluster_recovery_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.database_position import REBUILD_REMEDY
from aquifer_core.cluster_metadata.recovery import RESTORE_VERSION_GAP
from aquifer_core.cluster_metadata.topology import ClusterUpdate
from aquifer_core.errors import AquiferError, InvalidRequestError
from aquifer_rpc.channel import Channel

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.dirs.inventory import take_inventory
from aquifer_broker.log.dirs.stray_adoption import adopt_strays
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.recovery.remote_check import require_check

logger = structlog.get_logger(__name__)

DATABASE_REPLACED: Final = (
    "the metadata database was replaced or rolled back, so the broker stopped to protect its "
    f"logs; {REBUILD_REMEDY}"
)

_RETRY_S: Final = 0.5
_ATTEMPTS_PER_LOG_LINE: Final = 30
_MESSAGE_BYTES: Final = 4_000_000
_LOGS_PER_PART: Final = 5_000


async def report_local_logs(channel: Channel, broker_id: int, log_dirs: Sequence[Path]) -> None:
    """Reports the logs on disk and, during a recovery, waits until every broker has done so.

    At its first start after a recovery, the broker puts the adopted strays back, and marks every
    log for a comparison with its remote segments.

    Raises:
        InvalidConfigurationError: The logs belong to another cluster or are newer than the
            database.
    """
    inventory = await on_disk(take_inventory, log_dirs)
    request = pb.ReportLocalLogsRequest(
        broker_id=broker_id,
        cluster_id=inventory.cluster_id,
        logs=[pb.LocalLog(**asdict(log)) for log in inventory.logs.values()],
        strays=[pb.LocalLog(**asdict(stray)) for stray in inventory.strays.values()],
    )
    for attempt in count():
        log = logger.warning if attempt % _ATTEMPTS_PER_LOG_LINE == 0 else logger.debug
        try:
            response = await _send(channel, request)
        except InvalidRequestError:
            raise
        except AquiferError as error:
            log("waiting_for_metadata", error=str(error))
        else:
            if not response.awaited_brokers:
                break
            log("recovery_waiting_for_brokers", broker_ids=list(response.awaited_brokers))
        await asyncio.sleep(_RETRY_S)
    if response.recovered:
        adopted = {
            (stray.topic, stray.partition): stray.topic_id for stray in response.adopted_strays
        }
        await on_disk(adopt_strays, inventory, adopted)
        # The best surviving replica may have been out of sync, and end before the remote segments do.
        for directory in inventory.logs:
            await on_disk(require_check, directory)


async def _send(channel: Channel, request: pb.ReportLocalLogsRequest) -> pb.ReportLocalLogsResponse:
    """Sends the report in one message, or as a stream of parts if it is too large for one."""
    metadata = MetadataServiceClient(channel)
    if request.ByteSize() <= _MESSAGE_BYTES:
        return await metadata.report_local_logs.send(request)

    async def parts() -> AsyncIterator[pb.ReportLocalLogsInPartsRequest]:
        for start in range(0, max(len(request.logs), len(request.strays)), _LOGS_PER_PART):
            part = pb.ReportLocalLogsRequest(
                broker_id=request.broker_id,
                cluster_id=request.cluster_id,
                logs=request.logs[start : start + _LOGS_PER_PART],
                strays=request.strays[start : start + _LOGS_PER_PART],
            )
            yield pb.ReportLocalLogsInPartsRequest(part=part)

    return (await metadata.report_local_logs_in_parts.send(parts())).result


def is_from_replaced_database(update: ClusterUpdate, view: ClusterView) -> bool:
    """Whether an update comes from a new, rolled back or rebuilt database.

    Applying such an update would delete the topics that it lacks.
    """
    if not update.is_snapshot or view.version <= 0:
        return False
    # A rollback lowers the cluster's version. A restore raises it by at least
    # `RESTORE_VERSION_GAP`, which is far more than ordinary changes add.
    continues = 0 <= update.version - view.version < RESTORE_VERSION_GAP
    return not continues or update.cluster_id != view.cluster_id
