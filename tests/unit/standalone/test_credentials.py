import pytest
from aquifer_rpc.auth.identities import Identities
from aquifer_standalone.background import status
from aquifer_standalone.instructions import client_instructions
from aquifer_standalone.security.credentials import Credentials, is_secure


def test_credentials_are_private_and_survive_a_restart(tmp_path):
    def start():
        credentials = Credentials(tmp_path)
        credentials.write_client_files("localhost:9092")
        assert credentials.password("admin") not in client_instructions(
            credentials, "localhost:9092"
        )
        return {file: file.read_bytes() for file in credentials.folder.iterdir()}

    assert not is_secure(tmp_path)
    files = start()
    assert is_secure(tmp_path)
    assert start() == files
    assert {file.stat().st_mode & 0o777 for file in files} == {0o600}
    assert b"PRIVATE KEY" not in Credentials(tmp_path).ca_file.read_bytes()


def test_files_saved_by_powershell_are_read(tmp_path):
    credentials = Credentials(tmp_path)
    credentials.users_file.write_bytes("admin=pässword\r\n".encode("utf-8-sig"))
    credentials.token_file("viewer").write_bytes(f"{'t' * 16}\r\n".encode("utf-8-sig"))
    credentials.identities_file.unlink()
    restarted = Credentials(tmp_path)
    assert restarted.password("admin") == "pässword"
    assert Identities.read(restarted.identities_file).by_token("t" * 16).name == "viewer-token"


def test_status_shows_the_folder_as_text(tmp_path, capsys):
    assert status(tmp_path / "[" / "x]\x1b[2J") == 1
    assert capsys.readouterr().out.replace("\n", "").endswith(r"[/x]\x1b[2J")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_folder_from_before_the_coordinator_admits_it_once(tmp_path, encoding):
    credentials = Credentials(tmp_path)
    file = credentials.identities_file
    before = [line for line in file.read_text().splitlines() if "coordinator" not in line]
    before.append("on-call operator cert:laptop")
    file.write_text("\n".join(before), encoding)
    credentials.token_file("coordinator").unlink()

    Credentials(tmp_path).admit_coordinator()
    assert file.read_text().splitlines()[: len(before)] == before
    identities = Identities.read(file)
    token = credentials.token_file("coordinator").read_text().strip()
    assert identities.by_certificate(["coordinator"]).role == "coordinator"
    assert identities.by_token(token).role == "coordinator"

    file.write_text("\n".join(before))
    Credentials(tmp_path).admit_coordinator()
    assert file.read_text().splitlines() == before
