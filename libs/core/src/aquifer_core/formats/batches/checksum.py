"""CRC-32C over any buffer."""

from awscrt.checksums import crc32c as _extended  # type: ignore[import-untyped]

__all__ = ["Buffer", "crc32c"]

Buffer = bytes | bytearray | memoryview
"""Input type of this package's parsers; a memoryview must be contiguous bytes."""


def crc32c(data: Buffer, crc: int = 0) -> int:
    """Return the CRC-32C of the data as an unsigned 32-bit number.

    Args:
        data: The bytes to check, which are not copied.
        crc: The running checksum to continue from.
    """
    return _extended(data, crc)  # type: ignore[no-any-return]
