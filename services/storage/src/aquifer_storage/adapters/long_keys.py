"""Splits keys for file systems and MinIO, where a path component has at most 255 bytes."""

import re
from typing import Final

_NAME_MAX: Final = 255
_CONTINUED: Final = "+/"
"""Splits a part of a key that is too long for a file name. Topic names cannot contain `+`."""
_OVERLONG_NAME: Final = re.compile(rf"[^/]{{{_NAME_MAX - 1}}}(?=[^/]{{2}})")
_SPLIT_NAME: Final = re.compile(rf"([^/]{{{_NAME_MAX - 1}}}){re.escape(_CONTINUED)}")


def split_key(key: str) -> str:
    """Return the key with every overlong component split."""
    return _OVERLONG_NAME.sub(rf"\g<0>{_CONTINUED}", key) if len(key) > _NAME_MAX else key


def join_key(stored: str) -> str:
    """Reverse `split_key`."""
    return _SPLIT_NAME.sub(r"\1", stored) if _CONTINUED in stored else stored
