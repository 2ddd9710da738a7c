"""The zone in a `client.id`."""

import pytest
from aquifer_broker.cluster.zones import named_rack, zone_of
from structlog.testing import capture_logs

RACKS = ("eu-1", "eu-1-b", "eu-10", "")


@pytest.mark.parametrize("rack", RACKS[:3])
@pytest.mark.parametrize(
    "suffix", ["", ",-0", "-0", "-offsets", "-StreamThread-1-producer", "_admin", ".0", "-backup"]
)
def test_a_suffix_does_not_change_the_zone(rack, suffix):
    assert named_rack(zone_of(f"app,diskless_az={rack}{suffix}"), RACKS) == rack


def test_an_unknown_zone_is_logged_once():
    with capture_logs() as logs:
        assert [named_rack("eu-11", RACKS) for _ in range(2)] == [None, None]
    assert [(each["event"], each["zone"]) for each in logs] == [("unknown_zone", "eu-11")]
