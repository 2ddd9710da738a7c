"""Composition root of a broker node: builds the components, and starts and stops them in order."""

from aquifer_core._moved import keep_importable

from aquifer_broker.app.node import BrokerNode

__all__ = ["BrokerNode"]

keep_importable(__name__, {"farewell": "aquifer_broker.app.drain_clients"})
