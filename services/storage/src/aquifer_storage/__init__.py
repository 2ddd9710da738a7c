"""The RemoteStorageManager service: segment bytes in an object store."""

from aquifer_core import __version__

__all__ = ["__version__"]
