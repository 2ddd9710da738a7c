"""`aquifer link`: copy topics from a Kafka cluster with their offsets, and take them over."""

from aquifer_admin.commands.link import copying, cutover, verify
from aquifer_admin.commands.link.shared import app

__all__ = ["app", "copying", "cutover", "verify"]
