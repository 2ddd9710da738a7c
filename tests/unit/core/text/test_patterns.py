"""The patterns of links, and the names in them."""

import pytest
from aquifer_core.cluster_metadata.links import LinkPatterns
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text.patterns import alternatives


def test_patterns_match_whole_names():
    patterns = LinkPatterns("orders.*|a{1,2}|[,b]", "orders-old", "billing")
    names = ["orders", "orders-eu", "orders-old", "my-orders", "aa", "b"]
    assert list(filter(patterns.has_topic, names)) == ["orders", "orders-eu", "aa", "b"]
    assert list(filter(patterns.has_group, ["billing", "billing-2"])) == ["billing"]
    assert LinkPatterns(".*").has_group("any\ngroup")


def test_a_pattern_that_would_backtrack_for_years_matches_at_once():
    assert not LinkPatterns("(a+)+b|(.*a){30}c").has_topic("a" * 249)


def test_thousands_of_names_are_a_valid_pattern():
    assert LinkPatterns("|".join(f"topic-{number}" for number in range(2_500))).has_topic("topic-7")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["*"], "--topics is not a regular expression .*write it like"),
        (["(?!_).*"], "with --exclude"),
        (["orders,users"], "separate names with"),
        ([".*", "a b"], "--exclude has a comma or a space"),
        ([".*", "", "("], "--groups is not a regular expression"),
        (["a{2}" * 201], "too many repetitions"),
        (["[a-c]{1000}[d-f]{1000}" * 12], "too many repetitions"),
        (["a" * 40_000], "exceed the limit"),
        (["\udcff"], "--topics is not a regular expression"),
    ],
)
def test_a_mistake_is_named_with_its_remedy(arguments, text):
    with pytest.raises(InvalidRequestError, match=text):
        LinkPatterns(*arguments)


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("orders|users.v1", [("orders", True), ("users.v1", True)]),
        (r"^(orders|eu\.users)$", [("orders", True), ("eu.users", True)]),
        (r"team-a\..*|logs?", [("team-a.", False), ("log", False)]),
        ("app-(a|b)|[|(]x|c", [("app-", False), ("", False), ("c", True)]),
        (".*", [("", False)]),
    ],
)
def test_alternatives_tell_names_from_prefixes(pattern, expected):
    assert list(alternatives(pattern)) == expected
