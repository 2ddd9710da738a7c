"""Keeps a broker out of the cluster while DNS caches may give clients its former address.

A client that dials a silent address waits for its connection time-out. A broker that has not
registered is in no Metadata response, and has no homes, groups, transactions or leadership.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import structlog
from aquifer_core.health.roster import Replica

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.peers.silence import leads_nowhere

logger = structlog.get_logger(__name__)

_ANSWER_S: Final = 2.0


async def wait_for_dns_caches(
    config: BrokerConfig,
    view: ClusterView,
    roster: Callable[[], Awaitable[Sequence[Replica] | None]],
) -> list[str]:
    """Waits for DNS caches to expire if this broker's host name may point to a new address.

    It waits only while other brokers run. It judges by the inter-broker listener, because other
    listeners' names may resolve only where their clients are.

    Args:
        roster: Reads the metadata service's list of processes, with the addresses that each
            reported. It returns None if the list cannot be read.

    Returns:
        The host name and then its IP addresses on this machine, each with the port. The caller must
            report them to the roster, for the next start. The list is empty if the host is an IP
            address.
    """
    listeners = {listener.name: listener for listener in config.advertised_listeners}
    listener = listeners.get(config.security.inter_broker.name, config.advertised_listeners[0])
    host = listener.host or await asyncio.to_thread(socket.getfqdn)
    with suppress(ValueError):
        ip_address(host)  # Raises for a host name.
        return []

    def is_alone() -> bool:
        return all(broker.is_withdrawn for broker in view.live_brokers(but=config.node_id))

    name, wait_ms = f"{host}:{listener.port}", config.values["aquifer.advertised.dns.cache.ms"]

    async def has_moved() -> bool:
        """Whether DNS caches may still hold another address for the host name; True in doubt."""
        own_ips = await _own_addresses(host)
        has_run_before = config.node_id in view.brokers
        if own_ips and all(ip_address(address).is_loopback for address in own_ips):
            return False
        if (replicas := await roster()) is None:
            return True
        # The predecessor is the last process that reported this name and port. It cannot be found
        # by id, because a stateless broker gets a new id at each start.
        predecessors = [replica for replica in replicas if name in replica.addresses]
        predecessor = min(predecessors, key=lambda replica: replica.reported_ago_ms, default=None)
        if predecessor and (former_ips := _ips_after(name, predecessor.addresses)):
            # No wait is needed if the name leads here and the predecessor has long been gone, or if
            # the predecessor had one of this machine's addresses.
            have_caches_expired = bool(own_ips) and predecessor.reported_ago_ms > 2 * wait_ms
            return not (have_caches_expired or any(map(_is_own, former_ips)))
        if own_ips:
            # The roster has no former address, so a broker that has run before may have moved.
            return has_run_before
        # The name does not resolve to this machine. It may lead to a proxy, which answers, or to a
        # former address, which is silent.
        return await leads_nowhere(host, listener.port, _ANSWER_S)

    if wait_ms and not is_alone() and await has_moved():
        logger.info("waiting_for_dns_caches", host=host, wait_ms=wait_ms)
        await view.wait_until(is_alone, wait_ms / 1000)
    hosts = (f"[{ip}]" if ":" in ip else ip for ip in sorted(await _own_addresses(host)))
    return [name, *(f"{ip}:{listener.port}" for ip in hosts)]


def _ips_after(name: str, reported: Sequence[str]) -> list[str]:
    """Returns the IP addresses, without ports, that a process `reported` after its host name."""
    addresses = reported[reported.index(name) + 1 :]
    return [address.rpartition(":")[0].strip("[]") for address in addresses]


async def _own_addresses(host: str) -> set[str]:
    """Returns those IP addresses of `host` that belong to this machine; none if the lookup fails."""
    with suppress(OSError, UnicodeError):
        async with asyncio.timeout(_ANSWER_S):
            found = await asyncio.get_running_loop().getaddrinfo(host, None)
        return set(filter(_is_own, {str(address) for *_, (address, *_) in found}))
    return set()


def _is_own(address: str) -> bool:
    """Whether an IP address belongs to this machine, which is so if a socket can be bound to it."""
    with suppress(OSError, ValueError):
        family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
        with socket.socket(family) as bound:
            bound.bind((address, 0))
        return True
    return False
