"""An unset variable in a script chooses no topic for a command that changes something."""

import pytest
from aquifer_admin.cli import main
from aquifer_admin.terminal import command


@pytest.mark.parametrize(
    "line",
    [
        "trash empty --yes ",
        "trash empty --yes --topic-id=",
        "trash empty orders --yes --topic-id=",
        "trash restore orders --replace --yes --topic-id=",
        "topics delete orders --yes --topic-id=",
        "topics alter orders --set retention.ms=1 --yes --topic-id=",
        "scrub orders --heal --yes --topic-id=",
        "metadata confirm --apply --yes --topic=",
        "metadata rebuild --apply --topic=",
        "metadata import --apply --topic=",
        "metadata export --apply --topic=",
    ],
)
def test_an_empty_choice_is_refused_before_any_call(line, capsys, monkeypatch):
    monkeypatch.setattr(command, "Session", lambda _: pytest.fail("it has connected"))
    assert main(line.split(" ")) == 2
    assert "is empty; name one" in capsys.readouterr().err
