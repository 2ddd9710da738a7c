"""Fetch and ListOffsets."""

from aquifer_broker.handlers.fetch.handler import FetchHandler

__all__ = ["FetchHandler"]
