"""In CI the contracts run on the oldest supported PostgreSQL, which is Debian's, and all other tests on the wheel's."""

import os

import pytest
from fixtures.metadata.metadata_service import migrated_template
from fixtures.metadata.postgres import new_database, postgres_server


@pytest.fixture(scope="session")
def postgres_dsn(tmp_path_factory):
    default = "debian" if os.environ.get("CI") == "true" else "wheel"
    with postgres_server(tmp_path_factory, default) as dsn:
        yield dsn


@pytest.fixture(scope="session")
def metadata_template(postgres_dsn):
    with migrated_template(postgres_dsn) as name:
        yield name


@pytest.fixture(scope="session")
def shared_dsn(postgres_dsn, metadata_template):
    with new_database(postgres_dsn, metadata_template) as dsn:
        yield dsn
