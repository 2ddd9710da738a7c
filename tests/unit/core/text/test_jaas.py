"""The JAAS parser, through both its users. Kafka 4.4 reads the same password from each line that is accepted here."""

import pytest
from aquifer_broker.config.jaas import parse_jaas
from aquifer_client.kafka_security import librdkafka_security, security_arguments
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.jaas import format_login_module

MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
START = f'{MODULE} required username="guest"'


def client_password(text):
    properties = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.jaas.config": text,
    }
    password = librdkafka_security(properties)["sasl.password"]
    assert security_arguments(properties)["sasl_plain_password"] == password
    return password


def broker_password(text):
    return parse_jaas(text, "SCRAM-SHA-512")["password"]


both_users = pytest.mark.parametrize("password_in", [client_password, broker_password])


@both_users
@pytest.mark.parametrize(
    ("rest", "password"),
    [
        ('password="new" /* password="old" */;', "new"),
        ("password=new/*old*/;", "new"),
        ('password="new"; // password="old"', "new"),
        ('// password="old"\rpassword="new";', "new"),
        ('password="new" / password="old"\n;', "new"),
        ('password="new"; /* password="old"', "new"),
        ('password="a/*b*/c//d;e=f";', "a/*b*/c//d;e=f"),
        (r'password="\a\b\f\n\r\t\v\"\\\q\u0041";', '\a\b\f\n\r\t\v"\\qu0041'),
        (r'password="\101\7\608\477";', "A\a08'7"),
        ('password="a\\\nb";', "a\nb"),
        ("""password = 'say "hi"' ;""", 'say "hi"'),
        ("password=pa$$-w_r.d9€;", "pa$$-w_r.d9€"),
        ('"password"="new" password=new;', "new"),
    ],
)
def test_comments_quotes_and_escapes(password_in, rest, password):
    assert password_in(f"{START} {rest}") == password


@both_users
@pytest.mark.parametrize(
    "text",
    [
        f"{START} password=\u201cs3cret\u201d;",
        f'{START} password="s3cret;',
        f"{START} password=my s3cret;",
        f"{START} s3cret;",
        f'{START} password="s3cret"; {START} password="s3cret";',
        f'{MODULE} s3cret username="guest" password="s3cret";',
    ],
)
def test_a_mistake_is_refused_without_the_password(password_in, text):
    with pytest.raises((InvalidConfigurationError, ValueError)) as raised:
        password_in(text)
    assert "s3cret" not in f"{raised.value!r} {raised.value} {raised.value.__context__}"


@pytest.mark.parametrize("rest", ['password="old" password="new";', 'password="new"'])
def test_only_a_client_accepts_a_second_value_or_a_missing_semicolon(rest):
    assert client_password(f"{START} {rest}") == "new"
    with pytest.raises(ValueError, match=r"repeated|semicolon"):
        broker_password(f"{START} {rest}")


@pytest.mark.parametrize(
    ("text", "password"),
    [
        (f"{START} password=s3cret/more\n;", "s3cret/more"),
        (f"{START} password=s3cret//more", "s3cret//more"),
        (f"{START} password = s3cret!:+\\n==;", "s3cret!:+\\n=="),
        (f'{START} password= /* old */ "s3cret" // a;b', "s3cret"),
        ('password="s3cret" username="guest";', "s3cret"),
        (f'{MODULE} username="guest" password="s3cret";', "s3cret"),
    ],
)
def test_a_client_still_reads_loose_lines_that_a_broker_refuses(text, password):
    assert client_password(text) == password
    with pytest.raises(ValueError, match=r"unexpected|must"):
        broker_password(text)


@both_users
def test_a_written_line_is_read_back(password_in):
    login = {"username": "guest", "password": "\\n \"';\n\r\x01 /* é"}
    assert password_in(format_login_module(MODULE, login)) == login["password"]
