"""What a data folder remembers from one start to the next: its ports, and brokers that were added or stopped."""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final

from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError

from aquifer_standalone.kept_text import replace_private

DEFAULT_BROKERS: Final = 3
_FILE: Final = "layout.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """The attributes mean what those of `StackSettings` do. `brokers` is None until one is added or stopped."""

    port_offset: int = 0
    brokers: int | None = None
    stopped_brokers: tuple[int, ...] = ()
    broker_overrides: Mapping[int, Mapping[str, str]] = field(default_factory=dict)

    def record(self, data_dir: Path) -> None:
        """Stores it atomically."""
        replace_private(data_dir / _FILE, json.dumps(asdict(self), indent=2) + "\n")


def select_layout(data_dir: Path, brokers: int | None, port_offset: int | None) -> Layout:
    """The folder's layout with the command line's options; None means what the folder used before.

    Raises:
        InvalidConfigurationError: the file is invalid, or `brokers` contradicts it.
    """
    layout = _recorded(data_dir)
    if layout.brokers is not None and brokers is not None:
        running = [n for n in range(1, layout.brokers + 1) if n not in layout.stopped_brokers]
        if brokers != len(running):
            raise InvalidConfigurationError(
                f"{data_dir} has the brokers {running}; omit --brokers, then change them with"
                " `add-broker`, `stop-broker` and `start-broker`"
            )
    return layout if port_offset is None else replace(layout, port_offset=port_offset)


def _recorded(data_dir: Path) -> Layout:
    file = data_dir / _FILE
    try:
        values = json.loads(decode_edited_text(file.read_bytes()))
        return Layout(
            port_offset=_number(values["port_offset"]),
            brokers=None if values["brokers"] is None else _number(values["brokers"]),
            stopped_brokers=tuple(map(_number, values["stopped_brokers"])),
            broker_overrides={int(n): dict(each) for n, each in values["broker_overrides"].items()},
        )
    except FileNotFoundError:
        return Layout()
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidConfigurationError(
            f"{file} is invalid; delete it, and pass the folder's --port-offset and its highest"
            " broker number as --brokers"
        ) from error


def _number(value: object) -> int:
    if not isinstance(value, int) or value < 0:
        raise ValueError(value)
    return value
