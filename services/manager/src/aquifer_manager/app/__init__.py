"""Assembles and runs the manager."""

from aquifer_manager.app.manager import Manager, serve

__all__ = ["Manager", "serve"]
