"""Member ids. Those of one static member are ordered, by the time in a version 7 UUID."""

import re
import secrets
import uuid
from typing import Final

_PREFIX_LENGTH: Final = 255
_TIMED: Final = re.compile(r"([0-9a-f]{8})-([0-9a-f]{4})-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
_UUID_LENGTH: Final = 36


def dynamic_id(client_id: str) -> str:
    """A new id for a member without an instance id."""
    return f"{client_id[:_PREFIX_LENGTH]}-{uuid.uuid4()}"


def static_id(instance_id: str, wall_ms: int, previous_id: str | None) -> str:
    """A new id for a static member; later than its previous one, whatever the clocks say."""
    issued_ms = max(wall_ms, (_issued_ms(previous_id or "") or 0) + 1)
    value = uuid.UUID(f"{issued_ms % (1 << 48):012x}7{secrets.token_hex(10)[1:]}")
    return f"{instance_id[:_PREFIX_LENGTH]}-{value}"


def is_later(member_id: str, other_id: str) -> bool:
    """Whether a static member's id is known to have been issued after another."""
    issued_ms, other_ms = _issued_ms(member_id), _issued_ms(other_id)
    return issued_ms is not None and other_ms is not None and issued_ms > other_ms


def _issued_ms(member_id: str) -> int | None:
    match = _TIMED.fullmatch(member_id[-_UUID_LENGTH:])
    return int(match[1] + match[2], 16) if match else None
