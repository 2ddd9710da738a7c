"""Times on the command line."""

import pytest
import typer
from aquifer_admin.terminal.moments import moment_ms


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [
        ("1970-01-01", 0),
        ("1970-01-01T00:00:01", 1_000),
        ("1970-01-01T00:00:01.234Z", 1_234),
        ("1970-01-01T01:00:00+01:00", 0),
        ("1970-01-01 00:01 UTC", 60_000),
        ("1700000000123", 1_700_000_000_123),
    ],
)
def test_a_time_without_an_offset_is_utc(text: str, expected_ms: int) -> None:
    assert moment_ms(text) == expected_ms


def test_invalid_time_is_rejected_with_an_example() -> None:
    with pytest.raises(typer.BadParameter, match="2027-03-01T12:00:00Z"):
        moment_ms("yesterday")


@pytest.mark.parametrize("text", ["2h", "-2h", "2 hours ago", "1h60m"])
def test_a_duration_counts_back_from_now(text: str) -> None:
    before_ms = moment_ms("now")
    assert before_ms <= moment_ms(text) + 7_200_000 <= moment_ms("now")
