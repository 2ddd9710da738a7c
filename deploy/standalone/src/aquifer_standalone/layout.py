"""The *layout* of a data folder: the options that it remembers from one start to the next.

Its backends and credentials are recorded elsewhere. Brokers are numbered from 1, and
`Layout.brokers` counts the stopped ones too.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from aquifer_admin.credentials.kept_text import replace_private
from aquifer_broker.config.properties import load_properties
from aquifer_core.config.text import NotUtf8Error, decode_edited_text
from aquifer_core.config.topic import is_true
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.paths import exists

from aquifer_standalone.ports import LOOPBACK
from aquifer_standalone.stack import stable_port

_FILE: Final = "layout.json"
_STATELESS: Final = "broker.stateless"


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of `up` and `run`. None means what the folder had."""

    brokers: int | None = None
    coordinators: int | None = None
    stateless: bool | None = None
    secure: bool | None = None
    otlp: str | None = None
    port_offset: int | None = None
    console: bool | None = None
    read_replica: int | None = None
    replica_topics: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """The recorded options of a folder; see `StackSettings` and `Options` for their meaning.

    The defaults are a new folder's.
    """

    port_offset: int = 0
    brokers: int = 3
    stopped_brokers: tuple[int, ...] = ()
    broker_overrides: Mapping[int, Mapping[str, str]] = field(default_factory=dict)
    coordinators: int = 1
    stateless: bool = False
    otlp: str = ""
    console: bool = True
    metadata_topic: bool = False
    read_replica: int = 0
    replica_topics: str = ".*"

    @property
    def collector(self) -> str:
        """The endpoint of the console's trace collector."""
        return f"http://{LOOPBACK}:{stable_port('collector', self.port_offset)}"

    def record(self, data_dir: Path) -> None:
        """Writes the layout to the folder atomically."""
        replace_private(data_dir / _FILE, json.dumps(asdict(self), indent=2) + "\n")


def select_layout(data_dir: Path, options: Options) -> Layout:
    """Returns the folder's layout, changed by the options that are given.

    For a folder that has brokers already, `options.brokers` says how many of them should run.

    Raises:
        InvalidConfigurationError: the file is invalid, or `brokers` contradicts it.
    """
    recorded = _recorded(data_dir)
    is_record_incomplete = "coordinators" not in recorded
    if is_record_incomplete:
        # The layout file is missing or old, so infer the absent options from the folder's files.
        recorded = _derived(data_dir, recorded) | recorded
    given = {name: value for name, value in asdict(options).items() if value is not None}
    given.pop("secure", None)  # It is not part of the layout.
    if "replica_topics" in given and not (recorded | given).get("read_replica"):
        raise InvalidConfigurationError("--replica-topics has no effect; also give --read-replica")
    if "brokers" in recorded and "brokers" in given:
        count = given.pop("brokers")
        return _with_running(Layout(**recorded | given), count, data_dir)
    return Layout(**recorded | given)


def _with_running(layout: Layout, count: int, data_dir: Path) -> Layout:
    """Returns the layout with `count` running brokers.

    Brokers 1 to `count` will run. Brokers numbered above `count` may hold replicas, so they stay in
    the layout as stopped brokers.

    Raises `InvalidConfigurationError` if the count must change but the running brokers have a gap
    in their numbers, such as 1 and 3.
    """
    running = [n for n in range(1, layout.brokers + 1) if n not in layout.stopped_brokers]
    if count == len(running):
        return layout
    has_gap = max(running, default=0) != len(running)
    if has_gap:
        raise InvalidConfigurationError(
            f"{data_dir} has the brokers {running}; omit --brokers, then change them with"
            " `add-broker`, `stop-broker` and `start-broker`"
        )
    total = max(count, layout.brokers)
    return replace(layout, brokers=total, stopped_brokers=tuple(range(count + 1, total + 1)))


def _recorded(data_dir: Path) -> dict[str, Any]:
    """Reads and validates the folder's layout file, and returns its values by `Layout` attribute.

    An attribute that the file lacks is left out. The result is empty if there is no file.
    """
    file = data_dir / _FILE
    try:
        values = json.loads(decode_edited_text(file.read_bytes()))
        # JSON has neither tuples nor integer keys, so these two values are converted back.
        values["stopped_brokers"] = tuple(_checked(n, int) for n in values["stopped_brokers"])
        overrides = values["broker_overrides"].items()
        values["broker_overrides"] = {int(n): dict(properties) for n, properties in overrides}
        # Each value must have the same type as the attribute's default.
        return {
            name: _checked(values[name], type(default))
            for name, default in asdict(Layout()).items()
            if values.get(name) is not None
        }
    except FileNotFoundError:
        return {}
    except NotUtf8Error as error:
        raise InvalidConfigurationError(f"{file}: {error}") from None
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidConfigurationError(
            f"{file} is invalid; delete it, and pass the folder's --port-offset and its highest"
            " broker number as --brokers"
        ) from error


def _checked(value: object, kind: type) -> object:
    if type(value) is not kind or (isinstance(value, int) and value < 0):
        raise ValueError(value)
    return value


def _derived(data_dir: Path, recorded: Mapping[str, Any]) -> dict[str, Any]:
    """Infers attributes of `Layout` from the folder's log files and brokers' properties.

    This serves a folder whose layout file is missing, as after a demo, or incomplete. `recorded`
    has the attributes in that file.

    Stored by 0.3.0: a layout file that has only some of the attributes.
    """
    logs = data_dir / "logs"
    layout = Layout(**recorded)
    # A folder is new if it has no layout file, and no broker's directory or log. Properties files
    # do not count, because a start that fails early leaves them too.
    if not recorded and not any((*data_dir.glob("broker-*/"), *logs.glob("broker-*.log"))):
        return {}
    brokers = _numbered(data_dir, "broker", "properties")
    derived: dict[str, Any] = {"brokers": max(brokers, default=0)}
    if coordinators := _numbered(logs, "coordinator", "log"):
        derived["coordinators"] = max(coordinators)
    # A missing log shows that the user had turned the console or the coordinators off.
    # Stored by 0.2.0: a folder without a layout file. There, a missing log does not reflect the
    # user's choice, so such a folder keeps the defaults.
    if recorded and exists(logs / "metadata.log"):
        derived["console"] = exists(logs / "console.log")
        if brokers and not exists(logs / "coordinator.log"):
            derived["coordinators"] = 0
    return derived | _derived_from_properties(brokers, layout, has_layout_file=bool(recorded))


def _derived_from_properties(
    brokers: Mapping[int, Path], layout: Layout, *, has_layout_file: bool
) -> dict[str, Any]:
    """Infers the attributes `stateless`, `metadata_topic` and `otlp` from one broker's properties.

    `brokers` maps each broker's number to its properties file. The result is empty if no broker is
    suitable.
    """
    # A broker with its own `broker.stateless` does not show the setting of the whole folder.
    suitable = [n for n in sorted(brokers) if _STATELESS not in layout.broker_overrides.get(n, {})]
    if not suitable:
        return {}
    # Prefer a running broker, because the file of a stopped broker may be from an earlier start.
    running = [n for n in suitable if n not in layout.stopped_brokers]
    chosen = running[0] if running else suitable[0]
    properties = load_properties(brokers[chosen])
    derived: dict[str, Any] = {
        "stateless": is_true(properties, _STATELESS),
        "metadata_topic": "remote.log.metadata.manager.class.name" not in properties,
    }
    # `otlp` holds only an endpoint that the user chose, and not one of the built-in collectors.
    # A demo leaves no layout file, and its collector listened on some free loopback port.
    endpoint = properties.get("aquifer.telemetry.endpoint", "")
    is_console_collector = endpoint == layout.collector
    is_demo_collector = not has_layout_file and LOOPBACK in endpoint
    if not is_console_collector and not is_demo_collector:
        derived["otlp"] = endpoint
    return derived


def _numbered(folder: Path, name: str, suffix: str) -> dict[int, Path]:
    pattern = re.compile(rf"{name}-(\d+)\.{suffix}")
    return {int(n[1]): file for file in folder.glob("*") if (n := pattern.fullmatch(file.name))}
