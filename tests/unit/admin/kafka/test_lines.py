"""Lines become the same records however they were saved and however they arrive."""

import codecs

import pytest
from aquifer_admin.kafka.lines import RAW, LineFormat, LineParser

LINES = ["größe:1", "", "上海:\t2 ", "k:a:b"]


def parse(data, *, piece=1 << 20, max_bytes=100, **layout):
    parser = LineParser(LineFormat(**layout), max_bytes)
    pieces = [data[at : at + piece] for at in range(0, len(data), piece)]
    return [record for each in (*pieces, b"") for record in parser.feed(each)]


def values(data, **options):
    return [value for _, _, value in parse(data, **options)]


@pytest.mark.parametrize("piece", [1, 3, 1000])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("saved", "named"),
    [
        ("utf-8", "utf-8"),
        ("utf-8-sig", "utf-8"),
        *((name, name) for name in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32", "gb18030")),
    ],
)
def test_encodings_and_line_ends(saved, named, line_end, piece):
    for last in ("", line_end):
        data = (line_end.join(LINES) + last).encode(saved)
        assert values(data, piece=piece, encoding=named) == [each.encode() for each in LINES]


@pytest.mark.parametrize("text", ["one\r\ntwo\r\n", "上海\n", "один\nдва"])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be"])
def test_wide_text_gives_no_record_unless_its_encoding_is_named(encoding, text):
    with pytest.raises(ValueError, match=r"is not UTF-8 text; save the file as UTF-8.*--encoding"):
        next(LineParser(LineFormat(), 100).feed(text.encode(encoding)))


def test_a_named_encoding_is_converted():
    assert values("5 €\n".encode("cp1252"), encoding="cp1252") == ["5 €".encode()]


@pytest.mark.parametrize("line", [b"\x1b[2J\x07", b"a\rb", "a\u2028\x85b".encode()])
def test_control_characters_are_data(line):
    assert values(line + b"\n") == [line]


def test_raw_keeps_every_byte():
    lines = [codecs.BOM_UTF16_LE + b"\x80\r", b"", b"\0\r\0"]
    assert values(b"\n".join(lines), encoding=RAW) == lines


def test_keys_and_tombstones():
    data = b"a:1\n\n:2\nb:\nc:x:y\n"
    assert parse(data, key_separator=b":", tombstones=True) == [
        (1, b"a", b"1"),
        (3, b"", b"2"),
        (4, b"b", None),
        (5, b"c", b"x:y"),
    ]
    assert parse(b"  \n \t\n", key_separator=b"\t") == [(2, b" ", b"")]
    assert parse(b"\n", key=b"k") == [(1, b"k", b"")]
    assert parse(b"") == []


@pytest.mark.parametrize("piece", [1, 1000])
def test_a_line_may_fill_a_record(piece):
    data = b"k::" + b"v" * 99 + b"\r\n"
    assert values(data * 2, piece=piece, key_separator=b"::") == [b"v" * 99] * 2


def test_an_endless_line_is_refused_before_it_ends():
    parser = LineParser(LineFormat(), 100)
    assert len(list(parser.feed(b"first\n" + b"x" * 60))) == 1
    with pytest.raises(ValueError, match="line 2 is longer than the 100 bytes"):
        list(parser.feed(b"x" * 60))


def test_a_large_file_with_cr_is_not_one_line():
    assert values(b"0123456789\r" * 50, piece=7) == [b"0123456789"] * 50


@pytest.mark.parametrize(
    ("data", "layout", "message"),
    [
        (b"a\n" + b"x" * 101 + b"\nb\n", {}, "line 2 is longer"),
        (b"x" * 100, {"key": b"k"}, "line 1 is longer"),
        (b"a:1\nb\n", {"key_separator": b":"}, "line 2 has no key separator ':'"),
        ("a\nb\ngröße\n".encode("cp1252"), {}, "line 3 is not UTF-8 text.*--encoding"),
        (b"a\n\x81\n", {"encoding": "cp1252"}, "line 2 is not CP1252 text"),
        ("a\rb\rgröße\r".encode("mac-roman"), {}, "line 3 is not UTF-8 text"),
        (b"a\nb\0c\n", {}, "line 2 is not UTF-8 text.*--encoding raw"),
        (b"a\nb\xc3", {}, "line 2 is not UTF-8 text"),
        (b"line\n" * 40 + "ab\r\n".encode("utf-16-le"), {}, "line 41 is not UTF-8 text"),
        ("a\nb".encode("utf-16")[:-1], {"encoding": "utf-16"}, "line 2 is not UTF-16 text"),
        ("a\n".encode("utf-16-le"), {"encoding": "utf-16"}, "utf-16-le if it has no byte order"),
        ("5 €\n".encode("utf-16"), {"encoding": "cp1252"}, "line 1 is not CP1252 text"),
        ("5 €\n".encode("utf-8-sig"), {"encoding": "cp1252"}, "omit --encoding"),
    ],
)
def test_a_bad_line_is_named(data, layout, message):
    for piece in (16, 1000):
        with pytest.raises(ValueError, match=message):
            parse(data, piece=piece, **layout)


@pytest.mark.parametrize("piece", [1, 2, 1000])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_joined_windows_files_put_no_byte_order_mark_into_a_key(encoding, piece):
    files = ["ines:gold\r\n", "", "ines:\r\n", ""]
    data = b"".join(text.encode(encoding) for text in files)
    options = {"piece": piece, "encoding": encoding.removesuffix("-sig")}
    records = parse(data, max_bytes=8, key_separator=b":", tombstones=True, **options)
    assert records == [(1, b"ines", b"gold"), (2, b"ines", None)]
    assert values(data, **options) == [b"ines:gold", b"ines:"]


def test_raw_lines_keep_their_byte_order_marks():
    line = codecs.BOM_UTF8 + b"a"
    assert values(line + b"\n" + line, encoding=RAW) == [line, line]
