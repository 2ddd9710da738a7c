"""Forks the workers of a unit, and supervises them in the parent."""

import os
import socket
import sys
from contextlib import nullcontext
from dataclasses import replace
from typing import Final, NamedTuple

from aquifer_rpc.process.workers import Heartbeat, WorkerProcesses
from aquifer_rpc.telemetry.setup import instance_id_in_environment

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.listeners import format_host_port
from aquifer_broker.log.dirs.scratch import scratch_dirs
from aquifer_broker.unit.addresses import worker_configs

_STOP_S: Final = 60.0


class Worker(NamedTuple):
    """What sets one broker of a unit apart. The metadata service assigns its node id, as to any stateless broker."""

    config: BrokerConfig
    instance_id: str
    heartbeat: Heartbeat


def fork_workers(config: BrokerConfig) -> Worker:
    """Returns in each worker. The parent exits here when the unit has stopped. Call it before starting threads.

    The parent holds the scratch space in `log.dirs`, and gives each worker a folder of it. So no other broker
    can use the space, and a start removes what a unit of any size has left. Without `log.dirs`, each worker
    makes a temporary directory.

    Raises:
        InvalidConfigurationError: The ports or the log dirs cannot be used.
    """
    configs, unit = worker_configs(config), unit_name(config)
    with scratch_dirs(config.log_dirs) if config.log_dirs else nullcontext(()) as scratch:
        outcome = WorkerProcesses(config.workers, stop_s=_STOP_S).run()
    if isinstance(outcome, int):
        sys.exit(outcome)
    name = f"worker-{outcome.number}"
    own = replace(configs[outcome.number], log_dirs=tuple(path / name for path in scratch))
    return Worker(own, f"{unit}-{name}", outcome)


def unit_name(config: BrokerConfig) -> str:
    """Names a unit in telemetry. Its advertised address is unique in the cluster, and outlives its processes."""
    if given := instance_id_in_environment():
        return given
    listener = config.advertised_listeners[0]
    if not listener.port:
        return f"{socket.gethostname()}-{os.getpid()}"
    return format_host_port(listener.host or socket.gethostname(), listener.port)
