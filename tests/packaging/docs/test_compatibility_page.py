"""docs/reference/compatibility.md lists exactly the APIs that the broker node serves."""

import re
from pathlib import Path

from aquifer_broker.protocol.versions import SUPPORTED


def test_api_table_matches_the_broker():
    page = (Path(__file__).parents[3] / "docs/reference/compatibility.md").read_text()
    assert dict(re.findall(r"^\| (\w+) \| (\d+-\d+) \|$", page, re.M)) == {
        api.name.title().replace("_", ""): f"{low}-{high}" for api, (low, high) in SUPPORTED.items()
    }
