"""The APIs of consumer groups and their offsets."""

from aquifer_broker.handlers.groups.classic import (
    FindCoordinatorHandler,
    HeartbeatHandler,
    JoinGroupHandler,
    LeaveGroupHandler,
    SyncGroupHandler,
)

__all__ = [
    "FindCoordinatorHandler",
    "HeartbeatHandler",
    "JoinGroupHandler",
    "LeaveGroupHandler",
    "SyncGroupHandler",
]
