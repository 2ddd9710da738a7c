"""Value types, log formats and interfaces of tiered storage; no I/O."""

__version__ = "0.8.0"
