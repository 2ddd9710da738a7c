"""What a topic's measured traffic would cost in a cloud."""

import statistics
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_admin.costs.prices import DEFAULT_PRICES
from rich.table import Table

from aquifer_standalone.demo.traffic import Outcome

ASSUMPTIONS: Final = (
    f"Assumed prices: ${DEFAULT_PRICES.cross_zone_per_gib} per GiB across zones,"
    f" ${DEFAULT_PRICES.per_1000_puts} per 1,000"
    f" PUTs, ${DEFAULT_PRICES.per_1000_gets} per 1,000 GETs. Costs are scaled from this run; at a lower produce"
    " rate, requests cost more per TiB. All traffic of brokers with the coordinator counts as"
    " cross-zone. Machines, disks, stored bytes, tiering and traffic to the metadata and manager services"
    " are not included."
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """One topic, produced and consumed once. `traffic` has the keys of `ZonedStack.traffic`."""

    produced: Outcome
    traffic: Counter[str]
    latencies_s: Sequence[float]

    @property
    def network_usd_per_tib(self) -> float:
        """Cost of cross-zone traffic."""
        size_bytes = sum(self.traffic[source] for source in ("brokers", "clients", "coordinator"))
        return self._per_tib(DEFAULT_PRICES.of_traffic(size_bytes))

    @property
    def requests_usd_per_tib(self) -> float:
        """Cost of requests for WAL files and for the journal's mirror."""
        puts, gets = self.traffic["PUT"] + self.traffic["mirror"], self.traffic["GET"]
        return self._per_tib(DEFAULT_PRICES.of_requests(puts=puts, gets=gets))

    def _per_tib(self, usd: float) -> float:
        return usd * 2**40 / self.produced.size_bytes


_ROWS: Final[Mapping[str, Callable[[Measurement], str]]] = {
    "produced": lambda m: f"{m.produced.size_bytes / 1e6:,.1f} MB",
    "produce rate": lambda m: f"{m.produced.mb_per_s:,.1f} MB/s",
    "cross-zone bytes, between brokers": lambda m: f"{m.traffic['brokers'] / 1e6:,.2f} MB",
    "cross-zone bytes, clients": lambda m: f"{m.traffic['clients'] / 1e6:,.2f} MB",
    "cross-zone bytes, coordinator": lambda m: f"{m.traffic['coordinator'] / 1e6:,.2f} MB",
    "store PUTs before tiering": lambda m: f"{m.traffic['PUT']:,}",
    "store PUTs of the journal": lambda m: f"{m.traffic['mirror']:,}",
    "store GETs before tiering": lambda m: f"{m.traffic['GET']:,}",
    "latency at light load, median": lambda m: f"{statistics.median(m.latencies_s) * 1000:,.0f} ms",
    "latency at light load, maximum": lambda m: f"{max(m.latencies_s) * 1000:,.0f} ms",
    "network cost per TiB": lambda m: f"${m.network_usd_per_tib:,.2f}",
    "request cost per TiB": lambda m: f"${m.requests_usd_per_tib:,.2f}",
    "[bold]cost per TiB": lambda m: f"[bold]${m.network_usd_per_tib + m.requests_usd_per_tib:,.2f}",
}


def comparison(measurements: Mapping[str, Measurement]) -> Table:
    """The topics side by side."""
    table = Table("")
    for topic in measurements:
        table.add_column(topic, justify="right")
    for label, show in _ROWS.items():
        table.add_row(label, *map(show, measurements.values()))
    return table
