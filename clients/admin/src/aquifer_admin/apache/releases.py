"""Which release of Apache Kafka a broker runs, as far as that is known."""

import math
import re
from dataclasses import dataclass
from typing import Final

type Version = tuple[float, ...]

NEWEST: Final[Version] = (math.inf,)
_APACHE_VERSION: Final = re.compile(r"(\d{1,4})\.(\d{1,4})\.(\d{1,4})(?!\d|-ccs|-ce)")
"""Confluent's builds have numbers of their own."""
_SERIES_BY_LEVEL: Final = {21: (3, 9), 25: (4, 0), 27: (4, 1), 29: (4, 2), 30: (4, 3), 33: (4, 4)}
"""The highest stable level of the feature `metadata.version` in each series."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """The releases from `first` to `last`, one of which a broker runs. By default nothing is known."""

    first: Version = ()
    last: Version = NEWEST
    text: str = "an unknown release of Kafka"


def release_of(reported: str, metadata_level: int | None) -> Release:
    """Returns the range of releases that a broker may run.

    The version in the plugin's report, `reported`, is exact. If it is empty or not Apache's,
    `metadata_level`, the highest `metadata.version` that the broker supports, gives the series
    (major and minor version).
    """
    if match := _APACHE_VERSION.match(reported):
        version = tuple(map(int, match.groups()))
        return Release(first=version, last=version, text=f"Kafka {match[0]}")
    if series := _SERIES_BY_LEVEL.get(metadata_level or 0):
        text = f"Kafka {version_text(series)} (patch release unknown)"
        return Release(first=(*series, 0), last=(*series, math.inf), text=text)
    highest_known_level = max(_SERIES_BY_LEVEL)
    if (metadata_level or 0) > highest_known_level:
        series = _SERIES_BY_LEVEL[highest_known_level]
        return Release(first=(*series, 0), text=f"Kafka {version_text(series)} or later")
    return Release()


def version_text(version: Version) -> str:
    """Formats a version, such as `4.0.2`."""
    return ".".join(map(str, version))
