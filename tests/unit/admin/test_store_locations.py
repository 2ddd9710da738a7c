"""Which store an operator means by a location."""

import pytest
from aquifer_admin.store.locations import choose_location
from aquifer_core.errors import InvalidRequestError, PreconditionError


def served(*locations):
    return {f"storage-{number}:1": each for number, each in enumerate(locations)}


@pytest.mark.parametrize(
    ("typed", "locations", "chosen"),
    [
        ("s3://b", ["s3://b/"], "s3://b/"),
        (" S3A://B//p ", ["s3://old/", "s3://b/p/", "s3://b/p/"], "s3://b/p/"),
        ("b/p/", ["gs://b/p"], "gs://b/p"),
        ("/data/store", ["file:///data/store/"], "file:///data/store/"),
        ("s3://b/p", ["s3://b/p/", "s3://b/p"], "s3://b/p"),
        ("S3://b", [], "s3://b/"),
        ("az://b/p-", [], "az://b/p-"),
    ],
)
def test_a_spelling_becomes_that_of_the_storage_services(typed, locations, chosen):
    assert choose_location(typed, served(*locations), "s3://old/") == chosen


@pytest.mark.parametrize("typed", ["s3://b", "gs://b/p/", "s3://b/P/", "b/p", ""])
def test_another_or_an_ambiguous_location_is_refused_with_theirs(typed):
    with pytest.raises(PreconditionError, match=r"storage-0:1 has s3://b/p/, storage-1:1 has"):
        choose_location(typed, served("s3://b/p/", "s3://b/p"), None)


def test_without_an_answer_a_prefix_is_not_guessed():
    with pytest.raises(PreconditionError, match="`aquifer store adopt s3://b/p/`"):
        choose_location("s3://b/p", {}, "s3://b/p/")
    assert choose_location("s3://b", {}, "s3://b/") == "s3://b/"
    assert choose_location("s3://b/", {}, "s3://b") == "s3://b/"


@pytest.mark.parametrize("typed", ["", "b", "s3://", "s3:///p", "https://b/", "file://data"])
def test_what_no_storage_service_can_have_is_refused(typed):
    with pytest.raises(InvalidRequestError, match="s3://BUCKET/PREFIX"):
        choose_location(typed, {}, None)
