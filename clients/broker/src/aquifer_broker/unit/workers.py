"""Forks the workers of a unit, and supervises them in the parent process.

A *unit* is a group of stateless brokers that share one configuration. Each of them is a *worker*.
"""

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
    """Forks the workers, and returns in each of them. Call it before starting threads.

    The parent never returns: it supervises the workers, and exits when the unit has stopped.

    The parent holds the scratch space in `log.dirs`, and gives each worker a folder in it. No other
    broker can then use that space. It also lets a start remove all folders of an earlier run, even
    if that run had more workers. Without `log.dirs`, each worker makes a temporary directory.

    Raises:
        InvalidConfigurationError: The ports or the log dirs cannot be used.
    """
    configs, unit = worker_configs(config), unit_name(config)
    with scratch_dirs(config.log_dirs) if config.log_dirs else nullcontext(()) as scratch:
        outcome = WorkerProcesses(config.workers, stop_s=_STOP_S).run()
    # `run` returns an exit code in the parent, and the worker's heartbeat in a worker.
    if isinstance(outcome, int):
        sys.exit(outcome)
    name = f"worker-{outcome.number}"
    worker_config = replace(
        configs[outcome.number], log_dirs=tuple(path / name for path in scratch)
    )
    return Worker(worker_config, f"{unit}-{name}", outcome)


def unit_name(config: BrokerConfig) -> str:
    """Returns the name of a unit in telemetry.

    Unless the environment gives one, it is the first advertised address, which is unique in the
    cluster and outlives the unit's processes. With port 0 it is the host name and process id.
    """
    if given := instance_id_in_environment():
        return given
    listener = config.advertised_listeners[0]
    if not listener.port:
        return f"{socket.gethostname()}-{os.getpid()}"
    return format_host_port(listener.host or socket.gethostname(), listener.port)
