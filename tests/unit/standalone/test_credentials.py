from aquifer_rpc.auth.identities import Identities
from aquifer_standalone.background import status
from aquifer_standalone.security.credentials import Credentials, is_secure
from aquifer_standalone.security.instructions import client_instructions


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
    credentials.users_file.write_bytes("admin=pässword\r\n".encode("utf-16"))
    credentials.token_file("viewer").write_bytes(f"{'t' * 16}\r\n".encode("utf-16"))
    credentials.identities_file.unlink()
    restarted = Credentials(tmp_path)
    assert restarted.password("admin") == "pässword"
    assert Identities.read(restarted.identities_file).by_token("t" * 16).name == "viewer-token"


def test_status_shows_the_folder_as_text(tmp_path, capsys):
    assert status(tmp_path / "[" / "x]\x1b[2J") == 1
    assert capsys.readouterr().out.replace("\n", "").endswith(r"[/x]\x1b[2J")
