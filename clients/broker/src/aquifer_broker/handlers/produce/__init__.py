"""Produce."""

from aquifer_broker.handlers.produce.handler import ProduceHandler

__all__ = ["ProduceHandler"]
