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
    """Waits if this broker's name may have moved, but only while other brokers run.

    It returns the name and its addresses on this machine, each with the port. The roster must keep
    them for the next start. It judges by the inter-broker listener, because other listeners' names
    may resolve only where their clients are.
    """
    listeners = {listener.name: listener for listener in config.advertised_listeners}
    listener = listeners.get(config.security.inter_broker.name, config.advertised_listeners[0])
    host = listener.host or await asyncio.to_thread(socket.getfqdn)
    with suppress(ValueError):
        ip_address(host)
        return []

    def is_alone() -> bool:
        return all(broker.is_withdrawn for broker in view.live_brokers(but=config.node_id))

    name, wait_ms = f"{host}:{listener.port}", config.values["aquifer.advertised.dns.cache.ms"]

    async def has_moved() -> bool:
        own, is_known = await _own_addresses(host), config.node_id in view.brokers
        if own and all(ip_address(address).is_loopback for address in own):
            return False
        if (replicas := await roster()) is None:
            return True
        # A stateless broker has a new id, so only the name identifies its predecessor.
        former = [replica for replica in replicas if name in replica.addresses]
        last = min(former, key=lambda replica: replica.reported_ago_ms, default=None)
        if last and (addresses := last.addresses[last.addresses.index(name) + 1 :]):
            hosts = (address.rpartition(":")[0].strip("[]") for address in addresses)
            is_forgotten = bool(own) and last.reported_ago_ms > 2 * wait_ms
            return not (is_forgotten or any(map(_is_own, hosts)))
        if own:
            # The roster has no former address, so a broker that has run before may have moved.
            return is_known
        return await leads_nowhere(host, listener.port, _ANSWER_S)

    if wait_ms and not is_alone() and await has_moved():
        logger.info("waiting_for_dns_caches", host=host, wait_ms=wait_ms)
        await view.wait_until(is_alone, wait_ms / 1000)
    hosts = (f"[{ip}]" if ":" in ip else ip for ip in sorted(await _own_addresses(host)))
    return [name, *(f"{ip}:{listener.port}" for ip in hosts)]


async def _own_addresses(host: str) -> set[str]:
    with suppress(OSError, UnicodeError):
        async with asyncio.timeout(_ANSWER_S):
            found = await asyncio.get_running_loop().getaddrinfo(host, None)
        return set(filter(_is_own, {str(address) for *_, (address, *_) in found}))
    return set()


def _is_own(address: str) -> bool:
    with suppress(OSError, ValueError):
        family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
        with socket.socket(family) as bound:
            bound.bind((address, 0))
        return True
    return False
