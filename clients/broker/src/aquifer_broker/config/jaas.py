"""Parses `sasl.jaas.config`. Errors never quote the value, which contains passwords."""

import re
from typing import Final

TRUST_OPTIONS: Final = tuple(
    f"ssl.truststore.{part}" for part in ("location", "password", "type", "certificates")
)
"""With these options of OAUTHBEARER, the broker verifies the identity provider."""

_MODULES: Final = {"PLAIN": "plain.Plain", "OAUTHBEARER": "oauthbearer.OAuthBearer"}
# With the others, a Kafka broker gets a token for itself.
_OAUTH_OPTION: Final = re.compile(
    "|".join(map(re.escape, TRUST_OPTIONS))
    + r"|clientId|clientSecret|scope|(extension_|unsecuredLogin).+"
)
_COMMENT: Final = r"/\*.*?\*/|//[^\n]*"
_TOKEN: Final = re.compile(
    rf"""\s+|{_COMMENT}|("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[\w.$@-]+|[=;])""", re.DOTALL
)
_FLAGS: Final = ("required", "requisite", "sufficient", "optional")
_ESCAPES: Final = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))


def parse_jaas(text: str, mechanism: str) -> dict[str, str]:
    """The options of the mechanism's login module.

    Raises:
        ValueError: The syntax is invalid, or the module or an option is not supported.
    """
    kind = _MODULES.get(mechanism, "scram.Scram")
    module = f"org.apache.kafka.common.security.{kind}LoginModule"
    tokens = _tokens(text)
    if len(tokens) < 2 or tokens[0] != module or tokens[1].lower() not in _FLAGS:
        raise ValueError(f"it must start with `{module} required`")
    if tokens[-1] != ";" or tokens.count(";") > 1:
        raise ValueError(
            "it must have one semicolon, at its end; to continue a line, make a backslash its last character"
        )
    options: dict[str, str] = {}
    for number, start in enumerate(range(2, len(tokens) - 1, 3), start=1):
        if tokens[start + 1] != "=" or tokens[start + 2] in ("=", ";"):
            raise ValueError(f'option {number} must have the form name="value"')
        name, value = _unquote(tokens[start]), _unquote(tokens[start + 2])
        _check_name(number, name, mechanism)
        if re.search(r"\$\{\w+:.*\}", value):
            remedy = (
                "write the value" if mechanism == "OAUTHBEARER" else "use aquifer.sasl.users.file"
            )
            raise ValueError(f"config providers are not supported; {remedy}")
        if not value or options.setdefault(name, value) != value:
            raise ValueError(f"option {number} is empty or repeated; give it one value")
    if ("username" in options) != ("password" in options):
        raise ValueError("give both username and password, or neither")
    return options


def _check_name(number: int, name: str, mechanism: str) -> None:
    is_user = mechanism == "PLAIN" and name.startswith("user_") and name != "user_"
    if mechanism == "OAUTHBEARER":
        if not _OAUTH_OPTION.fullmatch(name):
            raise ValueError(
                f"option {number} is not supported; tokens must be signed, and the options are {', '.join(TRUST_OPTIONS)}"
            )
    elif not is_user and name not in ("username", "password"):
        raise ValueError(f"option {number} must be username, password or, for PLAIN, user_<name>")


def _tokens(text: str) -> list[str]:
    tokens, position = [], 0
    while position < len(text):
        match = _TOKEN.match(text, position)
        if match is None:
            raise ValueError(
                f"character {position + 1} is unexpected; put each value in straight double quotes"
            )
        if match[1]:
            tokens.append(match[1])
        position = match.end()
    return tokens


def _unquote(token: str) -> str:
    """Applies the escapes of Java's `StreamTokenizer`."""

    def unescape(match: re.Match[str]) -> str:
        return chr(int(match[1], 8)) if match[1] else _ESCAPES.get(match[2], match[2])

    if token[0] not in "\"'":
        return token
    return re.sub(r"\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))", unescape, token[1:-1])
