"""Which object store and database a standalone data folder uses."""

import json
import os
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

import structlog
from aquifer_admin.credentials.kept_text import kept_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.process.paths import is_dir

logger = structlog.get_logger(__name__)

_FILE: Final = "backends.json"
_VARIABLES: Final = {
    "store": "AQUIFER_STORAGE_S3__ENDPOINT",
    "database": "AQUIFER_METADATA_DATABASE__DSN",
}


class Store(StrEnum):
    """The object store to use.

    EMBEDDED is SeaweedFS from its wheel. EXISTING is the store that `AQUIFER_STORAGE_*` names. The
    others are MinIO and the clouds' emulators, which must be on PATH.
    """

    EMBEDDED = "embedded"
    MINIO = "minio"
    AZURITE = "azurite"
    FAKE_GCS = "fake-gcs"
    EXISTING = "existing"


class Database(StrEnum):
    """PostgreSQL from PATH or its wheel, or the one that `AQUIFER_METADATA_DATABASE__DSN` names."""

    EMBEDDED = "embedded"
    EXISTING = "existing"


@dataclass(frozen=True, slots=True, kw_only=True)
class Backends:
    """The object store and the database of a stack."""

    store: Store = Store.EMBEDDED
    database: Database = Database.EMBEDDED

    def record(self, data_dir: Path) -> None:
        """Bind a data folder to these backends after its first successful start."""
        kept_text(data_dir / _FILE, lambda: json.dumps(asdict(self)))


def select_backends(data_dir: Path, store: str | None, database: str | None) -> Backends:
    """Returns the backends that the options `--store` and `--database` select for a data folder.

    An option that is None means the backend that the folder used before, or else the embedded one.

    Raises:
        InvalidConfigurationError: the folder's data is in another backend, or an existing backend
            has no address.
    """
    recorded = _recorded(data_dir)
    default = recorded or Backends()
    selected = Backends(
        store=Store(store or default.store), database=Database(database or default.database)
    )
    for option, variable in _VARIABLES.items():
        value = getattr(selected, option)
        if recorded and value != getattr(recorded, option):
            raise InvalidConfigurationError(
                f"{data_dir} was created with --{option} {getattr(recorded, option)};"
                f" use another --data folder for --{option} {value}"
            )
        address = os.environ.get(variable)
        if value == "existing":
            if not address and not _needs_no_address(option):
                raise InvalidConfigurationError(
                    f"--{option} existing needs an address; set {variable}"
                )
        elif address:
            logger.warning("variable_not_used", variable=variable, needs=f"--{option} existing")
    return selected


def _needs_no_address(option: str) -> bool:
    """Whether the option's backend works without an address, as Google's and Azure's stores do."""
    return option == "store" and os.environ.get("AQUIFER_STORAGE_BACKEND") in ("gcs", "azure")


def _recorded(data_dir: Path) -> Backends | None:
    """Returns the backends that the data folder is bound to, or None for a new folder."""
    file = data_dir / _FILE
    try:
        values = json.loads(file.read_bytes())
        return Backends(store=Store(values["store"]), database=Database(values["database"]))
    except FileNotFoundError:
        # Stored by 0.1.0: a folder with data but without this file. That release always used the
        # embedded backends, which keep their data in these two subfolders.
        used = is_dir(data_dir / "s3") and is_dir(data_dir / "postgres")
        return Backends() if used else None
    except (ValueError, KeyError, TypeError) as error:
        raise InvalidConfigurationError(
            f"{file} is invalid; delete it and pass the folder's --store and --database again"
        ) from error
