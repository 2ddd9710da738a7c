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
