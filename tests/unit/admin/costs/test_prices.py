"""Price files as people save them."""

import json
from dataclasses import asdict, replace

import pytest
from aquifer_admin import cli
from aquifer_admin.costs.prices import DEFAULT_PRICES, Prices, load_prices

EURO = Prices(currency="€", disk_per_gib_month=0.1, per_1000_gets=4e-07, cross_zone_per_gib=0)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("text", [EURO.as_toml(), json.dumps(asdict(EURO), indent=1)])
def test_a_file_replaces_the_table(tmp_path, text, encoding):
    (tmp_path / "prices").write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert load_prices(tmp_path / "prices") == EURO


def test_omitted_prices_keep_their_defaults(tmp_path, capsys, monkeypatch):
    path = tmp_path / "prices.toml"
    path.write_text("# on premises\ncross_zone_per_gib = 0\n")
    monkeypatch.setenv("AQUIFER_ADMIN_PRICES", str(path))
    assert cli.main(["cost", "--print-prices"]) == 0
    path.write_text(capsys.readouterr().out)
    assert load_prices(path) == replace(DEFAULT_PRICES, cross_zone_per_gib=0)


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        (None, "No such file"),
        ("", "--print-prices"),
        ("per_1000_put = 1", "unknown key 'per_1000_put'; use per_1000_puts"),
        ("\nper_1000_puts = 0,005", "line 2"),
        *((f"per_1000_puts = {each}", "from 0 up") for each in ("-1", "nan", "true", '"$1"')),
        ('{"per_1000_puts": 1, "per_1000_puts": 2}', "twice"),
        ('currency = "EUR"\nper_1000_puts = 1', "also give disk_per_gib_month"),
        ('currency = "\\u001b[2J"', "short name"),
        pytest.param("#" * 70_000, "Size of a price file", id="large"),
    ],
)
def test_a_bad_file_is_refused_before_any_call(tmp_path, capsys, text, remedy):
    if text is not None:
        (tmp_path / "prices").write_text(text)
    assert cli.main(["cost", "--prices", str(tmp_path / "prices")]) == 2
    [line] = capsys.readouterr().err.splitlines()
    assert remedy in line
