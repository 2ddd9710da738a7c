"""Gives each worker of a unit its own ports: the configured ports plus the worker's number.

A *unit* is a group of stateless brokers that are forked from one process and share one
configuration. Each of them is a *worker*. Besides its Kafka listeners, a broker may have an address
for its gRPC log service.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import combinations
from operator import attrgetter
from typing import Final

from aquifer_core.config.definitions import refusal

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.listeners import Listener, format_host_port, parse_host_port
from aquifer_broker.config.stateless import WORKERS

_LISTENERS: Final = "listeners"
_ADVERTISED: Final = "advertised.listeners"
_LOG_LISTENER: Final = "aquifer.broker.log.service.listener"
_LOG_ADVERTISED: Final = "aquifer.broker.log.service.advertised"
_WILDCARD_HOSTS: Final = frozenset({"", "0.0.0.0", "::"})
_MAX_PORT: Final = 65_535


@dataclass(frozen=True, slots=True, kw_only=True)
class _Address:
    """One address in the value of the setting `key`. `name` is the listener name, and is empty for the log service."""

    key: str
    host: str
    port: int
    name: str = ""

    def text(self, worker: int = 0) -> str:
        """Formats the address of a worker. Port 0 is kept, because it picks a free port for each worker."""
        address = format_host_port(self.host, self.port and self.port + worker)
        return f"{self.name}://{address}" if self.name else address


def worker_configs(config: BrokerConfig) -> list[BrokerConfig]:
    """Returns the configuration of each worker.

    Raises:
        InvalidConfigurationError: Two addresses would share a port, or a port would pass 65535.
    """
    bound = _addresses(config, _LISTENERS, config.listeners, _LOG_LISTENER)
    advertised = _addresses(config, _ADVERTISED, config.advertised_listeners, _LOG_ADVERTISED)
    # Two ports can collide if their hosts are the same. A bound wildcard host matches every host.
    _check_ports(
        bound, config.workers, lambda hosts: len(hosts) == 1 or bool(hosts & _WILDCARD_HOSTS)
    )
    _check_ports(advertised, config.workers, lambda hosts: len(hosts) == 1)
    return [
        _config_of_worker(config, bound + advertised, worker) for worker in range(config.workers)
    ]


def _addresses(
    config: BrokerConfig, key: str, listeners: Sequence[Listener], log_key: str
) -> list[_Address]:
    """Returns the addresses of the listeners in the setting `key`, and the log service's in `log_key` if set."""
    addresses = [
        _Address(key=key, name=listener.name, host=listener.host, port=listener.port)
        for listener in listeners
    ]
    if config.values[log_key]:
        host, port = parse_host_port(log_key, config.values[log_key])
        addresses.append(_Address(key=log_key, host=host, port=port))
    return addresses


def _check_ports(
    addresses: Sequence[_Address], workers: int, is_one_host: Callable[[set[str]], bool]
) -> None:
    """Raises `InvalidConfigurationError` if the workers' port ranges would overlap or pass 65535.

    Args:
        is_one_host: Says whether the host names of two addresses mean the same host, so that their
            ports could collide.
    """
    fixed = sorted((address for address in addresses if address.port), key=attrgetter("port"))
    for address in fixed:
        if address.port + workers - 1 > _MAX_PORT:
            remedy = f"{WORKERS}={workers} needs as many consecutive ports; use {_MAX_PORT - workers + 1} or lower"
            raise refusal(address.key, address.text(), remedy)
    for low, high in combinations(fixed, 2):
        # Two equal ports are not refused. They are equal in every worker, and so work or fail just
        # as they would in a single broker.
        if 0 < high.port - low.port < workers and is_one_host({low.host, high.host}):
            remedy = (
                f"with {WORKERS}={workers}, {low.text()} takes the ports up to {low.port + workers - 1};"
                f" keep the ports at least {workers} apart"
            )
            raise refusal(high.key, high.text(), remedy)


def _config_of_worker(
    config: BrokerConfig, addresses: Sequence[_Address], worker: int
) -> BrokerConfig:
    """Returns the configuration with every address moved to the worker's port.

    The raw properties change too, because dynamic settings are parsed together with them, and
    DescribeConfigs shows them.
    """
    changes = {
        key: ",".join(address.text(worker) for address in addresses if address.key == key)
        for key in (_LISTENERS, _ADVERTISED, _LOG_LISTENER, _LOG_ADVERTISED)
        if config.values[key]
    }
    moved = BrokerConfig.parse({**config.properties, **changes})
    return replace(moved, security=config.security)
