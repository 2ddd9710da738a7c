"""Assembles the registry, the hosts and the reconciler of a broker's partitions."""

import asyncio
from collections.abc import Callable

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting import metrics
from aquifer_broker.hosting.assignments import Assignments
from aquifer_broker.hosting.backlog import Backlog
from aquifer_broker.hosting.given_up_logs import GivenUpLogs
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import LogKind, PartitionContext, SubmitIsr
from aquifer_broker.hosting.reconciler import Reconciler
from aquifer_broker.hosting.replica_host import ReplicaHost
from aquifer_broker.hosting.tail_host import TailHost
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager


class Hosting:
    """The parts that host a broker's partitions. The owner calls `start` and enters `reconciler.loop`.

    Attributes:
        partitions: The registry, which is all that most components need.
        replicas: The host of the logs on disk.
        tails: The host of the logs in memory.
    """

    def __init__(
        self,
        *,
        node_id: int,
        view: ClusterView,
        logs: LogManager,
        defaults: LogConfig,
        remote_storage: bool = False,
        submit_isr: SubmitIsr = lambda _change, _on_result: None,
        max_lag_s: float = 30.0,
        is_withdrawing: Callable[[], bool] = lambda: False,
    ) -> None:
        """Builds the parts, which follow the changes of `view` from this call on.

        Args:
            defaults: The broker's defaults of the topic configs.
            remote_storage: Whether logs that may have lost records are compared with remote
                storage.
            submit_isr: Sends an ISR change, and later calls back with a definite result.
            max_lag_s: `replica.lag.time.max.ms`, in seconds.
            is_withdrawing: Returns whether this broker may be handing its partitions to others.
        """
        self._view = view
        assignments, backlog = Assignments(node_id, view), Backlog()
        self.partitions = partitions = HostedPartitions(
            view=view, assignments=assignments, backlog=backlog, logs=logs
        )
        context = PartitionContext(
            node_id=node_id,
            max_lag_s=max_lag_s,
            now_s=asyncio.get_running_loop().time,
            live_epoch=assignments.live_epoch,
            submit_isr=submit_isr,
            on_role_changed=partitions.notify_role_changed,
            on_isr_changed=metrics.isr_changed,
            is_withdrawing=is_withdrawing,
        )
        self.replicas = ReplicaHost(
            assignments=assignments,
            partitions=partitions,
            logs=logs,
            context=context,
            has_remote_storage=remote_storage,
        )
        self.tails = TailHost(
            assignments=assignments,
            partitions=partitions,
            backlog=backlog,
            logs=logs,
            context=context,
        )
        self.reconciler = Reconciler(
            view=view,
            assignments=assignments,
            partitions=partitions,
            backlog=backlog,
            hosts={
                LogKind.REPLICA: self.replicas,
                LogKind.COORDINATED: self.tails,
                LogKind.LINKED: self.tails,
                LogKind.READ_ONLY: self.tails,
            },
            given_up=GivenUpLogs(
                node_id=node_id, partitions=partitions, backlog=backlog, logs=logs
            ),
            logs=logs,
            defaults=defaults,
        )

    async def start(self) -> None:
        """Opens the logs that the view assigns to this broker, and puts all others aside."""
        await self.replicas.put_aside_unassigned(self._view.hosted_topics())
        await self.reconciler.apply_all()
