"""Text of any origin, shown on one line."""

import subprocess

import pytest
from aquifer_core.text.escaping import escaped, escaped_lines, one_line, shell_word


def test_every_character_becomes_printable():
    assert escaped("".join(map(chr, range(0x110000)))).isprintable()


def test_only_unprintable_characters_change():
    assert escaped("é 注文 🙂\n\x1b\x7f\x9b\u202e\u2028\ud800") == (
        r"é 注文 🙂\n\x1b\x7f\x9b\u202e\u2028\ud800"
    )


def test_line_breaks_of_a_message_are_kept_or_joined():
    assert escaped_lines("a\r\nb", "  ") == "a\\r\n  b"
    assert one_line("a\n  b\x85") == r"a b\x85"


@pytest.mark.parametrize("word", ["plain", "a b'$HOME", "é\n\x1b[2J'\\!a", ""])
def test_a_shell_reads_a_word_back(word):
    quoted = shell_word(word)
    assert quoted.isprintable()
    printed = subprocess.check_output(["bash", "-c", f"printf %s {quoted}"], timeout=60)
    assert printed.decode() == word
