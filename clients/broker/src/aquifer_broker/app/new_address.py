"""Keeps a broker out of the cluster while DNS caches may give clients its former address.

A client that dials a silent address waits for its connection time-out. A broker that has not registered is in no Metadata
response, and has no homes, groups, transactions or leadership.
"""

import asyncio
import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import structlog

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.peers.silence import leads_nowhere

logger = structlog.get_logger(__name__)

OWN_ADDRESS: Final = "address="
"""The prefix of the features that record the addresses of a broker's name on its own machine."""
_ANSWER_S: Final = 2.0


async def wait_for_dns_caches(config: BrokerConfig, view: ClusterView) -> set[str]:
    """Waits if this broker's name has moved, but only while other brokers run. Returns the values of `OWN_ADDRESS`.

    It judges by the inter-broker listener, because other listeners' names may resolve only where their clients are.
    """
    listeners = {listener.name: listener for listener in config.advertised_listeners}
    listener = listeners.get(config.security.inter_broker.name, config.advertised_listeners[0])
    host = listener.host or await asyncio.to_thread(socket.getfqdn)
    with suppress(ValueError):
        ip_address(host)
        return set()

    def is_alone() -> bool:
        return all(broker.is_withdrawn for broker in view.live_brokers(but=config.node_id))

    own, wait_ms = await _own_addresses(host), config.values["aquifer.advertised.dns.cache.ms"]
    if not wait_ms or is_alone():
        return own
    previous = view.brokers.get(config.node_id)
    if previous and (former := previous.feature_values(OWN_ADDRESS)):
        has_moved = not any(map(_is_own, former))
    elif own:
        # A broker of release 0.6.0 or earlier has recorded no address.
        has_moved = bool(previous) and not all(ip_address(address).is_loopback for address in own)
    else:
        has_moved = await leads_nowhere(host, listener.port, _ANSWER_S)
    if not has_moved:
        return own
    logger.info("waiting_for_dns_caches", host=host, wait_ms=wait_ms)
    await view.wait_until(is_alone, wait_ms / 1000)
    return await _own_addresses(host)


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
