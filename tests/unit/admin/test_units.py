"""Sizes, durations and rates on the command line."""

import pytest
import typer
from aquifer_admin.terminal.units import (
    bytes_per_second,
    duration_ms,
    seconds,
    size_bytes,
    topic_config_value,
)


@pytest.mark.parametrize(
    ("parse", "text", "expected"),
    [
        (duration_ms, "7d", 604_800_000),
        (duration_ms, " 7 Days ", 604_800_000),
        (duration_ms, "1h30m", 5_400_000),
        (duration_ms, "1 h 30 min", 5_400_000),
        (duration_ms, "1.5h", 5_400_000),
        (duration_ms, "250ms", 250),
        (duration_ms, "0s", 0),
        (seconds, "2", 2),
        (seconds, "2m", 120),
        (seconds, 10.0, 10),
        (size_bytes, "10GiB", 10 << 30),
        (size_bytes, "10Gi", 10 << 30),
        (size_bytes, "10g", 10 << 30),
        (size_bytes, "10\u00a0GB", 10**10),
        (size_bytes, "1.5 mib", 3 << 19),
        (size_bytes, "9223372036854775807", 2**63 - 1),
        (bytes_per_second, "50MB/s", 50_000_000),
        (bytes_per_second, "1MiB", 1 << 20),
    ],
)
def test_amounts_are_read_exactly(parse, text, expected):
    assert parse(text) == expected


@pytest.mark.parametrize(
    ("parse", "text", "remedy"),
    [
        *((duration_ms, each, "such as 90s") for each in ("", "7", "-1d", "1,5h", "1h30", "3mo")),
        (duration_ms, "30m1h", "such as 90s"),
        (duration_ms, "6M", "minutes or months"),
        (duration_ms, "0.1ms", "at least 1ms"),
        (duration_ms, "999999999999y", "too large"),
        *((seconds, each, "between 100ms and 7d") for each in ("0", "nan", "inf", "8d")),
        *((size_bytes, each, "such as 1.5GiB") for each in ("GiB", "1,5GB", "7d", "1.2.3G", "1 0")),
        (size_bytes, "1.000", "no decimal point"),
        (bytes_per_second, "100Mb/s", "not bits"),
    ],
)
def test_an_ambiguous_amount_is_refused_with_a_remedy(parse, text, remedy):
    with pytest.raises(typer.BadParameter, match=remedy):
        parse(text)


@pytest.mark.parametrize(
    ("key", "text", "stored"),
    [
        ("retention.ms", "7d", "604800000"),
        ("retention.ms", "unlimited", "-1"),
        ("local.retention.ms", "-2", "-2"),
        ("retention.bytes", "10GiB", "10737418240"),
        ("remote.log.retention.minutes", "2h", "120"),
        ("cleanup.policy", "7d", "7d"),
        ("aquifer.owner.ms", "7d", "7d"),
    ],
)
def test_a_topic_config_is_stored_in_its_keys_unit(key, text, stored):
    assert topic_config_value(key, text) == stored


@pytest.mark.parametrize(
    ("key", "text", "remedy"),
    [
        ("retention.ms", "10GiB", "invalid duration"),
        ("segment.ms", "unlimited", "invalid duration"),
        ("segment.bytes", "2GiB", "at most 2,147,483,647 bytes"),
        ("remote.log.retention.minutes", "90s", "whole minutes"),
    ],
)
def test_a_topic_config_in_the_wrong_unit_names_its_key(key, text, remedy):
    with pytest.raises(typer.BadParameter, match=f"{key}: .*{remedy}"):
        topic_config_value(key, text)
