"""Starts the broker's listeners and resolves their advertised addresses.

Each broker also registers its inter-broker address under the fixed name `INTER_BROKER_ENDPOINT`.
That address is one of its listeners, or an *extra port* that it opens with the first listener's
settings.
"""

import asyncio
import errno
import socket
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT, BrokerInfo, Endpoint
from aquifer_core.config.definitions import refusal
from aquifer_core.runtime.limits import WeightedSemaphore
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.app.address_overrides import AddressOverrides
from aquifer_broker.app.dynamic_config import DynamicConfig
from aquifer_broker.app.own_name import own_name_check
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.protocol.channel import Dispatch
from aquifer_broker.protocol.listener.admission import Admission
from aquifer_broker.protocol.listener.server import KafkaServer
from aquifer_broker.protocol.request_budget import RequestBudget
from aquifer_broker.security.components import Security

_REAPER_INTERVAL_S: Final = 10.0
_STALL_CHECK_INTERVAL_S: Final = 0.5


def inter_broker_listener(config: BrokerConfig) -> str:
    """The name of the listener that other brokers connect to."""
    security = config.security
    return INTER_BROKER_ENDPOINT if security.opens_extra_port else security.inter_broker.name


def peer_endpoint(config: BrokerConfig, broker: BrokerInfo) -> Endpoint | None:
    """Returns the endpoint at which to connect to another broker, or None if it has no inter-broker endpoint.

    That is normally the endpoint that the other broker has registered as `INTER_BROKER_ENDPOINT`.
    But the two brokers may use different inter-broker listeners, with different security protocols.
    This broker then connects to the listener that has the name of its own inter-broker listener, if
    the other broker has one.
    """
    inter_broker = broker.endpoint(INTER_BROKER_ENDPOINT)
    if inter_broker is None:
        return None
    # The security protocol is that of the named listener at the same address. If there is none, the
    # endpoint is an extra port, which has the settings of the broker's first listener.
    underlying = next(
        (
            endpoint
            for endpoint in broker.endpoints
            if endpoint != inter_broker
            and (endpoint.host, endpoint.port) == (inter_broker.host, inter_broker.port)
        ),
        broker.endpoints[0],
    )
    if underlying.listener in config.security.other_protocol_listeners:
        return broker.endpoint(config.security.inter_broker.name) or inter_broker
    return inter_broker


async def listen(
    starting: AsyncExitStack,
    dispatch: Dispatch,
    config: BrokerConfig,
    security: Security,
    dynamic: DynamicConfig | None = None,
) -> dict[str, KafkaServer]:
    """Opens every listener, and returns the servers by listener name.

    It also starts the loops that close idle and stalled connections. The exit stack `starting`
    stops them all. The connection limits follow the changes in `dynamic`, if given.
    """
    admission = await _admission(starting, config, dynamic)
    budget = RequestBudget(WeightedSemaphore(config.queued_request_bytes))
    max_idle_s = config.connections_max_idle_ms / 1000
    servers: dict[str, KafkaServer] = {}
    inter_broker = inter_broker_listener(config)
    listeners = {listener.name: listener for listener in config.listeners}
    # If no configured listener is the inter-broker one, this adds the extra port, on any free port.
    listeners.setdefault(inter_broker, replace(config.listeners[0], name=inter_broker, port=0))
    # Brokers have a budget of their own. Producers that fill the clients' budget wait for
    # followers, so followers must not wait for that budget in turn.
    inter_broker_budget = RequestBudget(WeightedSemaphore(config.queued_request_bytes))
    for listener in listeners.values():
        settings = config.security.listeners.get(listener.name, config.security.inter_broker)
        server = KafkaServer(
            dispatch,
            listener=listener.name,
            host=listener.host,
            port=listener.port,
            max_request_bytes=config.max_request_bytes,
            request_budget=inter_broker_budget if listener.name == inter_broker else budget,
            max_idle_s=max_idle_s,
            admission=admission,
            has_sasl=bool(settings.jaas),
            ssl_context=security.tls[settings.name].context if settings.has_tls else None,
            identify=security.authenticator.identify,
            max_login_bytes=settings.max_login_bytes,
            login_timeout_s=settings.login_timeout_ms / 1000,
        )
        try:
            servers[listener.name] = await starting.enter_async_context(server)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            remedy = f"port {listener.port} is in use; stop the process that has it, or choose another port"
            raise refusal("listeners", str(listener), remedy) from error
        reaper = SupervisedLoop(
            f"idle connections {listener.name}",
            server.close_idle,
            interval_s=min(_REAPER_INTERVAL_S, max_idle_s),
        )
        await starting.enter_async_context(reaper)
        await starting.enter_async_context(
            SupervisedLoop(
                f"stalled requests {listener.name}",
                server.close_stalled,
                interval_s=_STALL_CHECK_INTERVAL_S,
            )
        )
    # Only the inter-broker host name is checked, because other listeners' names may resolve only
    # where their clients are.
    for advertised in config.advertised_listeners:
        if advertised.name == config.security.inter_broker.name and advertised.host:
            await starting.enter_async_context(own_name_check(advertised.name, advertised.host))
    return servers


async def _admission(
    starting: AsyncExitStack, config: BrokerConfig, dynamic: DynamicConfig | None
) -> Admission:
    """Returns the `Admission` that limits connections, and keeps its limits and per-host overrides current."""
    admission = Admission(config.connection_limits, protected=_protected_listener(config))
    overrides = AddressOverrides(admission)

    def apply(current: BrokerConfig) -> None:
        admission.configure(current.connection_limits)
        overrides.configure(current.connection_limits.overrides)

    if dynamic is None:
        apply(config)
    else:
        dynamic.follow(apply)
    await overrides.resolve()
    await starting.enter_async_context(overrides.loop)
    return admission


def _protected_listener(config: BrokerConfig) -> str | None:
    """Returns the listener that is exempt from the broker-wide connection limit, if any.

    The inter-broker listener is exempt if it is meant for brokers alone: it is the extra port, or
    it is configured explicitly and clients have another listener. Otherwise clients use it too.
    """
    is_set_explicitly = any(
        config.values[key]
        for key in ("inter.broker.listener.name", "security.inter.broker.protocol")
    )
    if config.security.opens_extra_port or (is_set_explicitly and len(config.listeners) > 1):
        return inter_broker_listener(config)
    return None


async def advertised_endpoints(
    config: BrokerConfig, ports: Mapping[str, int]
) -> tuple[Endpoint, ...]:
    """Returns the advertised endpoints, and the inter-broker one again as `INTER_BROKER_ENDPOINT`.

    As in Kafka, a wildcard listener advertises this machine's name, since `localhost` would
    misdirect remote clients. `ports` maps listener names to bound ports.
    """
    own_name = ""
    if any(not listener.host for listener in config.advertised_listeners):
        own_name = await asyncio.to_thread(socket.getfqdn)
    endpoints = {
        listener.name: Endpoint(
            listener=listener.name,
            host=listener.host or own_name,
            port=listener.port or ports[listener.name],
        )
        for listener in config.advertised_listeners
    }
    name = inter_broker_listener(config)
    # The extra port is not among the advertised listeners, and takes the first listener's host.
    inter_broker = endpoints.get(name) or replace(
        endpoints[config.listeners[0].name], port=ports[name]
    )
    endpoints[INTER_BROKER_ENDPOINT] = replace(inter_broker, listener=INTER_BROKER_ENDPOINT)
    return tuple(endpoints.values())
