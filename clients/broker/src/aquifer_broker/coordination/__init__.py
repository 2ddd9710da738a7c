"""Coordination of consumer groups and producers."""

from aquifer_core._moved import keep_importable

keep_importable(
    __name__,
    {
        "coordinated_offsets": "aquifer_broker.coordination.offsets.writes",
        "group": "aquifer_broker.coordination.classic.group",
        "group_coordinator": "aquifer_broker.coordination.classic.coordinator",
        "group_members": "aquifer_broker.coordination.classic.members",
        "group_values": "aquifer_broker.coordination.classic.values",
        "heartbeat.assignors": "aquifer_broker.coordination.assigned.assignors",
        "heartbeat.cache": "aquifer_broker.coordination.assigned.cache",
        "heartbeat.classic_members": "aquifer_broker.coordination.assigned.classic_members",
        "heartbeat.coordinator": "aquifer_broker.coordination.coordinator",
        "heartbeat.document": "aquifer_broker.coordination.assigned.document",
        "heartbeat.group": "aquifer_broker.coordination.assigned.group",
        "heartbeat.values": "aquifer_broker.coordination.assigned.values",
        "offset_turns": "aquifer_broker.coordination.offsets.turns",
        "subscriptions": "aquifer_broker.coordination.classic.subscriptions",
    },
)
