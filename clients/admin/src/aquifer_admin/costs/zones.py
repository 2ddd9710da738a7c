"""How much of the traffic between brokers and storage crosses zones."""

from collections.abc import Sequence


def crossing_share(storage_zones: Sequence[str], *, rack: str, preferred: str, zones: int) -> float:
    """Returns the share of a broker's storage traffic that leaves its zone.

    A storage replica or a broker whose zone is empty is equally likely to be in any zone.

    Args:
        storage_zones: the zone of each working replica of the storage service.
        rack: the broker's zone.
        preferred: the zone whose storage replicas the broker uses, if it has any. Otherwise the
            broker uses all replicas equally.
        zones: the number of zones.
    """
    used_zones = storage_zones or [""]  # Without any known replica, the storage's zone is unknown.
    if preferred and preferred in storage_zones:
        used_zones = [preferred]

    def chance_of_crossing(zone: str) -> float:
        if not zone or not rack:
            return 1 - 1 / zones
        return 0 if zone == rack else 1

    return sum(map(chance_of_crossing, used_zones)) / len(used_zones)


def assumed_of_storage(storage_zones: Sequence[str]) -> str:
    """Says why storage traffic is priced as crossing zones, and how to avoid that."""
    spread = "taken to be spread evenly over the zones, and the traffic with brokers that crosses them is priced"
    if not storage_zones:
        return f"No storage replica is known to work (--storage), so the replicas are {spread}."
    if unknown := storage_zones.count(""):
        return f"{unknown} storage replica(s) do not set AQUIFER_STORAGE_ZONE. They are {spread}."
    return (
        f"Storage works in {', '.join(sorted(set(storage_zones)))}. Its traffic crosses zones for brokers"
        " elsewhere, or without broker.rack."
    )
