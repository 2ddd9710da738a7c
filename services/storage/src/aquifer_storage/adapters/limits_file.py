"""Loads work limits from a file and reloads them when it changes."""

from pathlib import Path
from typing import Final

import structlog
from aquifer_core.config.text import parse_edited_json
from aquifer_core.errors import InvalidConfigurationError
from pydantic import BaseModel, ConfigDict, PositiveInt, TypeAdapter, ValidationError

from aquifer_storage.domain.limits.work_limits import Work, WorkLimit, WorkLimits

logger = structlog.get_logger(__name__)


class _Limit(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)

    bytes_per_s: PositiveInt | None = None
    concurrency: PositiveInt | None = None


_LIMITS: Final = TypeAdapter(dict[Work, _Limit])


class LimitsFile:
    """Applies the limits in a JSON file: `{"copy": {"bytes_per_s": 104857600, "concurrency": 8},
    "verify": {"concurrency": 1}}`.

    Kinds of work are copy, fetch, verify and delete. Omitted kinds are unlimited.
    """

    def __init__(self, path: Path, limits: WorkLimits) -> None:
        self._path = path
        self._limits = limits
        self._applied: bytes | None = None

    async def reload(self) -> None:
        """Apply the file if it has changed.

        Raises:
            InvalidConfigurationError: the file is unreadable or invalid; the limits are unchanged.
        """
        try:
            data = self._path.read_bytes()
            if data == self._applied:
                return
            parsed = _LIMITS.validate_python(parse_edited_json(data))
        except ValidationError as error:
            # The error's own text would quote the input, and the path may wrongly name a file with
            # secrets.
            first = error.errors(include_input=False)[0]
            where = ".".join(map(str, first["loc"])) or "the document"
            raise InvalidConfigurationError(
                f"limits file {self._path}: {where}: {first['msg']}"
            ) from None
        except (OSError, ValueError) as error:
            text = " ".join(str(error).split())
            raise InvalidConfigurationError(f"limits file {self._path}: {text}") from error
        self._limits.apply(
            {
                work: WorkLimit(bytes_per_s=limit.bytes_per_s, concurrency=limit.concurrency)
                for work, limit in parsed.items()
            }
        )
        self._applied = data
        limits = {str(work): limit.model_dump() for work, limit in parsed.items()}
        logger.info("work_limits_applied", file=str(self._path), limits=limits)
