"""A data folder keeps the store and the database that hold its data."""

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_standalone.backends import Backends, Store, select_backends


def test_the_first_successful_start_sets_the_default(tmp_path):
    minio = select_backends(tmp_path, "minio", None)
    assert select_backends(tmp_path, None, None) == Backends()
    minio.record(tmp_path)
    assert select_backends(tmp_path, None, None) == Backends(store=Store.MINIO)
    with pytest.raises(InvalidConfigurationError, match="created with --store minio"):
        select_backends(tmp_path, "embedded", None)


def test_a_folder_of_the_first_release_stays_embedded(tmp_path):
    (tmp_path / "s3").mkdir()
    (tmp_path / "postgres").mkdir()
    with pytest.raises(InvalidConfigurationError, match="created with --database embedded"):
        select_backends(tmp_path, None, "existing")


@pytest.mark.parametrize(
    ("options", "variable"),
    [
        (("existing", None), "AQUIFER_STORAGE_S3__ENDPOINT"),
        ((None, "existing"), "AQUIFER_METADATA_DATABASE__DSN"),
    ],
)
def test_an_existing_backend_needs_an_address(tmp_path, monkeypatch, options, variable):
    monkeypatch.delenv(variable, raising=False)
    with pytest.raises(InvalidConfigurationError, match=variable):
        select_backends(tmp_path, *options)


@pytest.mark.parametrize("backend", ["gcs", "azure"])
def test_a_cloud_needs_no_address(tmp_path, monkeypatch, backend):
    monkeypatch.delenv("AQUIFER_STORAGE_S3__ENDPOINT", raising=False)
    monkeypatch.setenv("AQUIFER_STORAGE_BACKEND", backend)
    assert select_backends(tmp_path, "existing", None).store is Store.EXISTING


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"store": "tape", "database": "embedded"}'])
def test_an_invalid_record_is_reported(tmp_path, text):
    (tmp_path / "backends.json").write_text(text)
    with pytest.raises(InvalidConfigurationError, match=r"backends\.json is invalid"):
        select_backends(tmp_path, None, None)
