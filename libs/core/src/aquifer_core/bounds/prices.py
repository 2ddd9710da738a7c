"""The limit on the price file of `aquifer cost`."""

from typing import Final

from aquifer_core.bounds.bound import Bound

PRICE_FILE: Final = Bound(
    "Size of a price file", 65_536, "bytes", "Start from `aquifer cost --print-prices`."
)
