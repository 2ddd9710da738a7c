"""The sources of the database's password."""

import os
from urllib.parse import parse_qs, urlsplit

import psycopg
import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_metadata.adapters.postgres.engine.error_text import is_refused_login
from aquifer_metadata.adapters.postgres.engine.login import choose_login

RDS = {"host": "db.example.test", "user": "aquifer"}


@pytest.fixture(autouse=True)
def _no_outside_credentials(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith(("AWS_", "PG"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
        monkeypatch.setenv(name, str(tmp_path / name))


@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("end", ["", "\n", "\r\n"])
async def test_a_file_gives_its_line_unchanged(tmp_path, mark, end):
    (path := tmp_path / "password").write_bytes(f"{mark} pä #'s {end}".encode())
    assert await choose_login({}, path, None).password({}, 60) == " pä #'s "


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (None, "cannot be read"),
        (b"\n", "is empty"),
        (b"secret\nmore", "several lines"),
        ("secret".encode("utf-16"), "save the file as UTF-8"),
    ],
)
async def test_a_bad_file_fails_the_start_or_the_login(tmp_path, content, cause):
    (path := tmp_path / "password").write_text("good")
    login = choose_login({}, path, None)
    path.unlink()
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(InvalidConfigurationError, match=cause):
        choose_login({}, path, None)
    with pytest.raises(psycopg.OperationalError, match=cause) as raised:
        await login.password({}, 60)
    assert is_refused_login(raised.value)
    assert "secret" not in str(raised.value)


def test_no_setting_is_ignored(tmp_path, monkeypatch):
    with pytest.raises(InvalidConfigurationError, match="password_file and by rds_iam_region"):
        choose_login(RDS, tmp_path, "eu-west-1")
    with pytest.raises(InvalidConfigurationError, match="lacks the host or the user"):
        choose_login({"host": "db.example.test"}, None, "eu-west-1")
    monkeypatch.setenv("PGPASSWORD", "secret")
    with pytest.raises(InvalidConfigurationError, match="PGPASSWORD and by password_file"):
        choose_login({}, tmp_path, None)


async def test_a_token_names_the_host_once_there_are_credentials(monkeypatch):
    login = choose_login(RDS, None, "eu-west-1")
    with pytest.raises(psycopg.OperationalError, match="give the service AWS credentials"):
        await login.password(RDS, 60)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "invented")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "invented-too")
    token = urlsplit("//" + await login.password(RDS | {"hostaddr": "127.0.0.1"}, 60))
    query = parse_qs(token.query)
    assert (token.netloc, query["DBUser"]) == ("db.example.test:5432", ["aquifer"])
    assert query["X-Amz-Credential"][0].endswith("/eu-west-1/rds-db/aws4_request")
