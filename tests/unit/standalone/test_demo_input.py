"""Parsing of the demo's input file and amount."""

import pytest
from aquifer_standalone.demo.dataset import MIB, load_lines
from aquifer_standalone.demo.steps import plan_sizes


@pytest.mark.parametrize("megabytes", [0, 1, 17, 32, 100, 256, 10_000])
def test_every_partition_rolls_segments_at_any_amount(megabytes):
    total_bytes, segment_bytes = plan_sizes(megabytes * MIB, 6)
    assert total_bytes >= megabytes * MIB
    assert MIB <= segment_bytes <= total_bytes / 6 / 3


def test_each_line_is_one_record(tmp_path):
    (tmp_path / "in").write_bytes("\ufeffa\r\n\néén".encode())
    assert [line.value for line in load_lines(tmp_path / "in")] == [b"a", b"", "één".encode()]


@pytest.mark.parametrize(("size", "message"), [(0, "no lines"), (MIB, "in:1: the line has")])
def test_unusable_input_is_rejected(tmp_path, size, message):
    (tmp_path / "in").write_bytes(b"x" * size)
    with pytest.raises(ValueError, match=message):
        load_lines(tmp_path / "in")
