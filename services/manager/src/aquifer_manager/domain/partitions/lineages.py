"""The comparisons of `aquifer_core.remote_log.lineage` that the manager's remote indexes use."""

from aquifer_core.remote_log.lineage import first_difference, valid_until

__all__ = ["first_difference", "valid_until"]
