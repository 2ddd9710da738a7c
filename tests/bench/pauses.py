"""The longest pause of each current client in a graceful rollout of stateless brokers, and after a kill.

Libraries run one at a time, so that they do not wait for each other's CPU time.
"""

import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

from matrix.cluster import COORDINATED, running_cluster
from matrix.fleet import running_fleet
from matrix.libraries import Library, current_libraries, records_only
from matrix.report import stalls

_INTERVAL_S = 0.25
_MEASURED = ("rollout", "kill")


async def measure() -> AsyncIterator[dict[str, float]]:
    """Each figure is the maximum over busy and quiet clients, with and without a zone."""
    for library in await current_libraries():
        with tempfile.TemporaryDirectory() as folder:
            yield await _pauses(records_only(library), Path(folder))


async def _pauses(library: Library, folder: Path) -> dict[str, float]:
    async with (
        running_cluster(folder, default_leases=True) as cluster,
        running_fleet(
            [library],
            cluster.bootstrap,
            cluster.log_dir,
            topic_config=COORDINATED,
            interval_s=_INTERVAL_S,
        ) as fleet,
    ):
        for name in _MEASURED:
            await fleet.go_through(name, getattr(cluster, name))
    if stalled := stalls(fleet.outcomes):
        raise RuntimeError("; ".join(stalled))
    figures: dict[str, float] = {}
    for each in fleet.outcomes:
        if each.event in _MEASURED:
            client = each.client.library.replace("-", "_").replace(".", "_")
            name = f"{client}_{each.client.role}_{each.event}_s"
            figures[name] = max(figures.get(name, 0.0), each.pause_s)
    return figures
