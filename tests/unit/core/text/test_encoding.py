"""Files as Windows tools save them."""

import pytest
from aquifer_core.text.encoding import as_utf8

ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize(
    "text",
    [
        "one\r\ntwo\r\n",
        "a",
        "\n",
        "token",
        "один\nдва\n",
        "一二三\n上下\n",
        "注文=🙂\n",
        "# é\na=b",
    ],
)
def test_every_encoding_gives_the_same_text(text, mark, encoding):
    assert as_utf8((mark + text).encode(encoding)) == text.encode()


@pytest.mark.parametrize("data", [b"", b"caf\xe9\n", b"ab\n\0cdefgh\n", b"a\0b,c,d,e\n", b"\0" * 8])
def test_other_bytes_are_unchanged(data):
    assert as_utf8(data) == data


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("a=1\nb=2".encode("utf-16")[:-1], "line 2 is not valid UTF-16"),
        ("a=1\nb=2".encode("utf-16-le")[:-1], "line 2 is not valid UTF-16"),
        ("a=1\nb=2".encode("utf-32")[:-1], "line 2 is not valid UTF-32"),
        ("a=1\n".encode("utf-16") + b"b=22\r\n", "line 2 looks like UTF-8"),
        (b"a=11\r\n" + "b=2\r\nc=3\r\n".encode("utf-16-le"), "line 1 looks like UTF-8"),
        (b"a=1\r\n" + "b=2\r\nc=3\r\n".encode("utf-16-le"), "line 1 looks like UTF-8"),
    ],
)
def test_damaged_and_mixed_files_are_refused(data, message):
    with pytest.raises(ValueError, match=f"{message}.*save the file as UTF-8"):
        as_utf8(data)
