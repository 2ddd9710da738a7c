"""Vocabulary, log formats and abstract roles of tiered storage; no I/O."""

__version__ = "0.1.0"
