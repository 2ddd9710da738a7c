"""The model of a replacement with three attempts."""

from fixtures.replacement_model import Model


def test_no_order_of_three_replacements_loses_a_record_or_brings_one_back():
    states = Model(attempts=3).violation()
    print(f"{states} states")  # noqa: T201
    assert states > 100_000
