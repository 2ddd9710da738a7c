import hashlib

import pytest
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.auth.exposure import is_exposed
from aquifer_rpc.auth.identities import Identities, Principal, Role
from aquifer_rpc.auth.tokens import TokenFile

TOKEN = "secret/0123456789+abcdef=="
ALICE = Principal(name="alice", role=Role.VIEWER)
ENCODINGS = ["utf-8", "utf-8-sig"]


@pytest.fixture
def write(tmp_path):
    def write(text, encoding="utf-8"):
        (tmp_path / "file").write_bytes(text.encode(encoding))
        return tmp_path / "file"

    return write


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_files_from_any_editor(write, encoding):
    text = f"# équipe\r\n\r\n  alice\tViewer\xa0 Token: {TOKEN}  # on call"
    assert Identities.read(write(text, encoding)).by_token(TOKEN) == ALICE
    token = TokenFile(write(f"# équipe\r\n {TOKEN} \r\n\r\n", encoding), 5)
    assert token.header() == ("authorization", f"Bearer {TOKEN}")


def test_a_digest_accepts_its_token_but_not_itself(write):
    digest = hashlib.sha256(TOKEN.encode()).hexdigest()
    identities = Identities.read(write(f"alice viewer sha256:{digest.upper()}"))
    assert (identities.by_token(TOKEN), identities.by_token(digest)) == (ALICE, None)


@pytest.mark.parametrize(
    ("name", "role"),
    [
        ("broker-0.example.com", Role.VIEWER),
        ("broker-12.example.com", Role.BROKER),
        ("broker-1.other.example.com", None),
        ("broker-1.example.com.other", None),
        ("broker-1.exampleXcom", None),
        ("Site Operator", Role.OPERATOR),
    ],
)
def test_the_first_matching_certificate_name_decides(write, name, role):
    text = "a viewer cert:broker-0.example.com\nb broker cert:broker-*.example.com\nc operator cert:Site Operator"
    principal = Identities.read(write(text)).by_certificate(["unrelated", name])
    assert (principal and principal.role) == role


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        (TOKEN, "NAME ROLE CREDENTIAL"),
        (f"bob,viewer,token:{TOKEN}", "separated by spaces"),
        (f"bob {TOKEN} cert:bob", "broker, coordinator, manager, operator, viewer"),
        (f'bob viewer token:"{TOKEN}"', "no quotes"),
        ("bob viewer token:secret", "16 to 1024"),
        (f"bob viewer sha256:{TOKEN}", "64 hex digits"),
        ("bob viewer cert:CN=bob,O=example", "without CN="),
        ("bob viewer cert:Ju\u0308rgen", "no accent as a separate character"),
        ("bob viewer cert:bob // on call", "comments with #"),
        (f"alice operator token:{TOKEN}", "keep one"),
    ],
)
def test_an_invalid_line_is_numbered_but_not_quoted(write, line, remedy):
    with pytest.raises(InvalidConfigurationError, match=f"line 2: .*{remedy}") as raised:
        Identities.read(write(f"alice viewer token:{TOKEN}\n{line}"))
    assert "secret" not in raised.value.message.partition("line 2")[2]


@pytest.mark.parametrize("text", ["", "short", f"Bearer {TOKEN}", f"{TOKEN}\n{TOKEN}"])
def test_an_invalid_token_file_stops_a_start_but_not_a_running_client(write, text):
    running = TokenFile(write(TOKEN), 0)
    with pytest.raises(InvalidConfigurationError, match="must hold one token"):
        TokenFile(write(text), 0)
    assert running.header()[1] == f"Bearer {TOKEN}"


def test_a_file_over_the_limit_is_refused(write):
    with pytest.raises(InvalidConfigurationError, match="1 MiB"):
        Identities.read(write("#" * (2**20 + 1)))


def test_exposed_addresses():
    assert all(map(is_exposed, ["0.0.0.0:1", "[::]:1", ":1", "192.0.2.1:1", "storage:1"]))
    assert not any(map(is_exposed, ["127.0.0.2:1", "[::1]:1", "localhost:1", "unix:/run/a"]))
