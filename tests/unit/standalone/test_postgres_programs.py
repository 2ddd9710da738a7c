"""Which PostgreSQL runs a data folder. Scripts that print a version stand in for installations."""

import os
import shutil

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_metadata.adapters.postgres.engine import server
from aquifer_standalone.ports import hold_port
from aquifer_standalone.servers.postgres import EmbeddedPostgres
from aquifer_standalone.servers.postgres_programs import (
    OLDEST_SUPPORTED,
    preferred_programs,
    record_programs,
    wheel_programs,
)

WHEEL_VERSION = 18


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Appends an installation to a PATH that starts without any."""
    monkeypatch.setenv("PATH", str(tmp_path / "empty"))

    def install(name, version, programs=("postgres", "initdb")):
        folder = tmp_path / name
        folder.mkdir()
        for program in programs:
            (folder / program).write_text(f"#!/bin/sh\necho '{program} (PostgreSQL) {version}'\n")
            (folder / program).chmod(0o755)
        monkeypatch.setenv("PATH", os.pathsep.join([os.environ["PATH"], str(folder)]))
        return folder

    return install


def create_data(root, version, programs):
    (root / "postgres").mkdir()
    (root / "postgres/PG_VERSION").write_text(f"{version}\n")
    record_programs(root, programs)


def test_a_new_folder_takes_the_first_usable_server_on_path(tmp_path, install):
    install("old", f"{OLDEST_SUPPORTED - 1}.9")
    install("client", "17.1", ["initdb"])
    install("incomplete", "17.1", ["postgres"])
    install("broken", "unknown")
    shutil.copy(install("mixed", "17.1") / "initdb", install("mixed-2", "16.1"))
    (tmp_path / "mixed/initdb").write_text("#!/bin/sh\nexit 127\n")
    assert preferred_programs(tmp_path) == wheel_programs()
    usable = install("usable", f"{OLDEST_SUPPORTED}.18 (Debian)")
    install("later", "19beta1")
    assert preferred_programs(tmp_path) == usable


def test_a_link_on_path_leads_to_its_installation(tmp_path, install, monkeypatch):
    real, links = install("real", "16.1"), install("links", "", [])
    (links / "postgres").symlink_to(real / "postgres")
    monkeypatch.setenv("PATH", str(links))
    assert preferred_programs(tmp_path) == real


@pytest.mark.parametrize("on_path", ["15.1", f"{WHEEL_VERSION}.1"])
def test_a_folder_of_the_wheel_stays_with_it(tmp_path, install, on_path):
    create_data(tmp_path, WHEEL_VERSION, wheel_programs())
    install("system", on_path)
    assert preferred_programs(tmp_path) == wheel_programs()


def test_a_folder_keeps_its_programs_when_path_changes(tmp_path, install, monkeypatch):
    creator = install("creator", "16.1")
    create_data(tmp_path, 16, creator)
    monkeypatch.setenv("PATH", str(install("other", "16.2")))
    assert preferred_programs(tmp_path) == creator


def test_only_the_same_major_version_replaces_removed_programs(tmp_path, install):
    creator = install("creator", "16.1")
    create_data(tmp_path, 16, creator)
    shutil.rmtree(creator)
    install("newer", "17.1")
    with pytest.raises(InvalidConfigurationError, match="needs PostgreSQL 16"):
        preferred_programs(tmp_path)
    same = install("same", "16.2")
    assert preferred_programs(tmp_path) == same


def test_an_installation_upgraded_in_place_opens_only_upgraded_data(tmp_path, install):
    create_data(tmp_path, 16, creator := install("creator", "16.1"))
    shutil.rmtree(creator)
    install("creator", "17.1")
    with pytest.raises(InvalidConfigurationError, match="needs PostgreSQL 16"):
        preferred_programs(tmp_path)
    (tmp_path / "postgres/PG_VERSION").write_text("17\n")
    assert preferred_programs(tmp_path) == creator


def test_data_without_a_version_is_refused(tmp_path):
    create_data(tmp_path, "", wheel_programs())
    with pytest.raises(InvalidConfigurationError, match="PG_VERSION is damaged"):
        preferred_programs(tmp_path)


def test_data_copied_in_after_construction_gets_its_version(tmp_path, install):
    """A standby's folder is filled from a primary that runs the server on PATH."""
    system = install("system", "16.1")
    with hold_port() as port:
        standby = EmbeddedPostgres(tmp_path, port)
        assert standby.spec().argv[0] == str(wheel_programs() / "postgres")
        (tmp_path / "postgres").mkdir()
        (tmp_path / "postgres/PG_VERSION").write_text("16\n")
        assert standby.spec().argv[0] == str(system / "postgres")


def test_the_oldest_version_is_that_of_the_metadata_service():
    assert OLDEST_SUPPORTED == server.OLDEST_SUPPORTED
