"""What an error may quote of a setting."""

import pytest
from aquifer_core.text.redaction import quotable


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("https://alice:password@s/s@localhost:9000/a", "https://alice:[hidden]@localhost:9000/a"),
        (f"postgresql://app:{'t' * 300}@localhost/a", "postgresql://app:[hidden]@localhost/a"),
        (
            f"postgresql://iam:db:5432/?X={'t' * 3000}@localhost/a",
            "postgresql://iam:[hidden]@localhost/a",
        ),
        (f"bob:{'t' * 3000}@host:9000", "bob:[hidden]@host:9000"),
        ("alice:pass@host:9000", "alice:[hidden]@host:9000"),
        ("3ssl.key.password = two words", "3ssl.key.password =[hidden]"),
        ("-----BEGIN PRIVATE KEY-----\nMIIE", "-----BEGIN[hidden]"),
        ("0123456789abcdef" * 4, "[hidden]"),
        ("/" + "A" * 41 + "0=", "[hidden]"),
        ("x" * 100_000, "x" * 512 + "..."),
    ],
    ids=lambda text: text[:20],
)
def test_secrets_are_hidden(value, shown):
    assert quotable(value) == shown


@pytest.mark.parametrize(
    "value",
    [
        "http://host:9000/a",
        "User:alice@EXAMPLE.COM",
        "/var/run/secrets/aquifer-2027/operator-token",
        "9" * 40,
        "",
    ],
)
def test_other_values_are_unchanged(value):
    assert quotable(value) == value
