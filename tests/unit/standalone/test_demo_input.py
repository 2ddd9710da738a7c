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
    (tmp_path / "in").write_bytes(b"a\r\n\n\xff\0")
    assert [line.value for line in load_lines(tmp_path / "in")] == [b"a", b"", b"\xff\0"]


@pytest.mark.parametrize(("size", "message"), [(0, "no lines"), (MIB, "in:1: the line has")])
def test_unusable_input_is_rejected(tmp_path, size, message):
    (tmp_path / "in").write_bytes(b"x" * size)
    with pytest.raises(ValueError, match=message):
        load_lines(tmp_path / "in")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_records_are_utf8_whatever_the_file_is(tmp_path, encoding):
    (tmp_path / "in").write_bytes("één\r\ntwo\r\n".encode(encoding))
    assert [line.value.decode() for line in load_lines(tmp_path / "in")] == ["één", "two"]
