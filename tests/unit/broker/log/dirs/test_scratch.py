"""What a stateless broker deletes, and what it leaves alone."""

import tempfile

import pytest
from aquifer_broker.log.dirs.scratch import SCRATCH_NAME, scratch_dirs
from aquifer_core.errors import InvalidConfigurationError


def make(*files):
    for each in files:
        each.parent.mkdir(parents=True, exist_ok=True)
        each.write_text("x")


def test_only_the_scratch_directory_is_emptied_at_the_start_and_at_the_end(tmp_path):
    scratch, kept = tmp_path / SCRATCH_NAME, tmp_path / "notes" / "a"
    make(scratch / "meta.properties", scratch / "t-0" / "0.log", kept)
    (scratch / "link").symlink_to(kept.parent)

    with scratch_dirs([tmp_path, tmp_path / "."]) as dirs:
        assert dirs == (scratch,)
        assert not list(scratch.iterdir())
        make(scratch / "t-1" / "0.log")

    assert not list(scratch.iterdir())
    assert kept.exists()


def test_the_directories_of_other_brokers_are_refused_untouched(tmp_path):
    stateful, running, linked = (tmp_path / name for name in ("stateful", "running", "linked"))
    make(stateful / "meta.properties", linked / "file")
    (linked / SCRATCH_NAME).symlink_to(stateful)
    with scratch_dirs([running]) as [scratch]:
        make(scratch / "t-0" / "0.log")
        before = set(tmp_path.rglob("*"))

        for parent, cause in (
            (stateful, "a broker that is not stateless"),
            (running, "another process uses it"),
            (linked, "set it to a writable directory"),
            (linked / "file", "set it to a writable directory"),
        ):
            with pytest.raises(InvalidConfigurationError, match=cause), scratch_dirs([parent]):
                pass

        assert set(tmp_path.rglob("*")) == before


def test_temporary_directories_go_with_their_broker_even_if_it_was_killed(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    make(tmp_path / "aquifer-broker-killed" / SCRATCH_NAME / "meta.properties")

    with scratch_dirs([]) as [first]:
        make(first / "meta.properties")
        with scratch_dirs([]) as [second]:
            assert set(tmp_path.iterdir()) == {first.parent, second.parent}
            assert (first / "meta.properties").exists()

    assert not list(tmp_path.iterdir())
