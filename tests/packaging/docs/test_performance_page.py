"""The manual takes its figures only from one whole run of the benchmarks."""

import importlib
import json

import pytest
from fixtures.deployment.members import ROOT


@pytest.fixture
def figures(monkeypatch, tmp_path):
    """The module, with a copy of the record."""
    monkeypatch.syspath_prepend(ROOT / "docs")
    module = importlib.import_module("generators.figures")
    (copy := tmp_path / "record.json").write_text(module.RECORD.read_text())
    monkeypatch.setattr(module, "RECORD", copy)
    return module


@pytest.mark.parametrize(
    ("value", "text"),
    [(0, "0"), (0.0456, "0.046"), (0.999, "1.0"), (3, "3.0"), (9.96, "10"), (2073.4, "2,073")],
)
def test_a_figure_is_rounded(figures, value, text):
    assert figures.rounded(value) == text


def test_only_a_whole_run_replaces_the_record(figures, tmp_path):
    output, before = tmp_path / "bench.json", figures.RECORD.read_text()
    output.write_text(json.dumps({"a.shown": 1, "a.other": 2}))
    with pytest.raises(SystemExit, match="not the output of one whole run"):
        figures.record(output, lambda run: run.text("a.shown"))
    (tmp_path / "bench-run.json").write_text('{"date": "today"}')
    with pytest.raises(SystemExit, match=r"no figure a\.missing"):
        figures.record(output, lambda run: run.text("a.missing"))
    assert figures.RECORD.read_text() == before

    figures.record(output, lambda run: run.text("a.shown"))
    assert figures.Figures.recorded() == figures.Figures({"date": "today"}, {"a.shown": 1})


def test_a_run_for_the_section_on_writing_keeps_the_other_figures(figures, tmp_path):
    before = figures.Figures.recorded()
    kept, replaced, *_ = before.values
    (output := tmp_path / "bench.json").write_text(json.dumps({replaced: -1}))
    (tmp_path / "bench-run.json").write_text('{"writing_date": "today"}')
    figures.record(output, lambda run: (run[kept], run[replaced]))
    after = figures.Figures.recorded()
    assert after.values == {kept: before.values[kept], replaced: -1}
    assert after.run == before.run | {"writing_date": "today"}
