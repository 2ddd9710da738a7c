"""The price table, and the file that replaces it."""

import difflib
import math
import tomllib
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from typing import Any, Final

from aquifer_core.bounds.prices import PRICE_FILE
from aquifer_core.config.text import decode_edited_text, parse_edited_json
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.escaping import shortened

PRICES_VARIABLE: Final = "AQUIFER_ADMIN_PRICES"
"""Environment variable with the path of a price file."""
GIB: Final = 2**30
MONTH_S: Final = 730 * 3600
FREE_PUTS_PER_S: Final = 1000
"""The `diskless.wal.puts.per.second` of brokers on a store whose requests are free."""
_HIGHEST_PRICE: Final = 1e12


@dataclass(frozen=True, slots=True, kw_only=True)
class Prices:
    """The fields are the keys of a price file. The defaults are typical list prices of a large cloud."""

    currency: str = "USD"
    disk_per_gib_month: float = 0.08
    store_per_gib_month: float = 0.023
    per_1000_puts: float = 0.005
    per_1000_gets: float = 0.0004
    cross_zone_per_gib: float = 0.02

    def of_requests(self, *, puts: float, gets: float) -> float:
        """The cost of requests to the store."""
        return (puts * self.per_1000_puts + gets * self.per_1000_gets) / 1000

    def of_traffic(self, cross_zone_bytes: float) -> float:
        """The cost of traffic between zones, for both of its ends."""
        return cross_zone_bytes / GIB * self.cross_zone_per_gib

    def as_toml(self) -> str:
        """A price file with these prices."""
        return "\n".join(
            f'{key} = "{value}"' if isinstance(value, str) else f"{key} = {value}"
            for key, value in asdict(self).items()
        )


DEFAULT_PRICES: Final = Prices()
_KEYS: Final = tuple(field.name for field in fields(Prices))


def load_prices(path: Path | None) -> Prices:
    """Returns the prices in a TOML or JSON file, with defaults for those that it omits.

    Returns the default prices if `path` is None.

    Raises:
        InvalidConfigurationError: the file is unreadable or invalid. The message names the file,
            the key or line, and the remedy.
    """
    if path is None:
        return DEFAULT_PRICES
    try:
        with path.open("rb") as file:
            data = file.read(PRICE_FILE.most + 1)
        PRICE_FILE.check(len(data))
        return _prices(_parse(data))
    except OSError as error:
        raise InvalidConfigurationError(f"price file {path}: {error.strerror}") from error
    except ValueError as error:
        raise InvalidConfigurationError(f"price file {path}: {error}") from error


def _parse(data: bytes) -> dict[str, Any]:
    """Parses a price file as JSON if it begins with a brace, and otherwise as TOML."""
    text = decode_edited_text(data)
    if text.lstrip().startswith("{"):
        return dict(parse_edited_json(data))
    try:
        # TOML does not accept a no-break space as white space.
        return tomllib.loads(text.replace("\u00a0", " "))
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ValueError(
            f'{error}; write each key once, as in `per_1000_puts = 0.005` or `currency = "EUR"`'
        ) from None


def _prices(given: dict[str, Any]) -> Prices:
    """Validates a file's entries and fills in the defaults, which are valid only for USD."""
    if not given:
        raise ValueError("it has no prices; `aquifer cost --print-prices` prints a table to edit")
    prices = replace(DEFAULT_PRICES, **{key: _value(key, value) for key, value in given.items()})
    missing = [key for key in _KEYS if key not in given]
    if missing and prices.currency.upper() != DEFAULT_PRICES.currency:
        raise ValueError(f"the defaults are in USD, so also give {', '.join(missing)}")
    return prices


def _value(key: str, value: Any) -> Any:
    """Returns the validated value of one key of a price file. Raises `ValueError` with the remedy."""
    if key not in _KEYS:
        choices = difflib.get_close_matches(key.lower(), _KEYS, n=1) or _KEYS
        raise ValueError(f"unknown key {shortened(key)!r}; use {', '.join(choices)}")
    shown = shortened(repr(value))
    if key == "currency":
        is_name = isinstance(value, str) and 0 < len(value.strip()) <= 8 and value.isprintable()
        if not is_name or any(character in value for character in '"\\'):
            raise ValueError(f'currency is {shown}; use a short name such as "EUR"')
        return value.strip()
    if type(value) not in (int, float) or not 0 <= value <= _HIGHEST_PRICE:
        raise ValueError(f"{key} is {shown}; use a number from 0 up, without quotes or a currency")
    return math.fabs(value)  # converts to float, and -0.0 to 0.0
