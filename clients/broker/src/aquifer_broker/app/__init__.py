"""Composition root of a broker node: builds the components, and starts and stops them in order."""

from aquifer_broker.app.node import BrokerNode

__all__ = ["BrokerNode"]
