"""Checks a listener's `sasl.jaas.config`. Errors never quote the value, which contains passwords."""

import re
from typing import Final

from aquifer_core.text.jaas import parse_login_module

TRUST_OPTIONS: Final = tuple(
    f"ssl.truststore.{part}" for part in ("location", "password", "type", "certificates")
)
"""With these options of OAUTHBEARER, the broker verifies the identity provider."""

_MODULES: Final = {"PLAIN": "plain.Plain", "OAUTHBEARER": "oauthbearer.OAuthBearer"}
# The options besides `TRUST_OPTIONS` are accepted but unused: with them, a Kafka broker gets a token for itself.
_OAUTH_OPTION: Final = re.compile(
    "|".join(map(re.escape, TRUST_OPTIONS))
    + r"|clientId|clientSecret|scope|(extension_|unsecuredLogin).+"
)


def parse_jaas(text: str, mechanism: str) -> dict[str, str]:
    """The options of the mechanism's login module.

    Raises:
        ValueError: The syntax is invalid, or the module or an option is not supported.
    """
    kind = _MODULES.get(mechanism, "scram.Scram")
    module = f"org.apache.kafka.common.security.{kind}LoginModule"
    parsed = parse_login_module(text)
    if parsed.name != module:
        raise ValueError(f"it must start with `{module} required`")
    options: dict[str, str] = {}
    for number, (name, value) in enumerate(parsed.options, start=1):
        _check_name(number, name, mechanism)
        first_value = options.setdefault(name, value)
        if not value or value != first_value:
            raise ValueError(f"option {number} is empty or repeated; give it one value")
    if ("username" in options) != ("password" in options):
        raise ValueError("give both username and password, or neither")
    return options


def _check_name(number: int, name: str, mechanism: str) -> None:
    """Raises `ValueError` unless the mechanism supports the option `name`.

    The error gives the option's position, `number`, because it must not quote the setting.
    """
    is_user = mechanism == "PLAIN" and name.startswith("user_") and name != "user_"
    if mechanism == "OAUTHBEARER":
        if not _OAUTH_OPTION.fullmatch(name):
            raise ValueError(
                f"option {number} is not supported; tokens must be signed, and the options are "
                f"{', '.join(TRUST_OPTIONS)}"
            )
    elif not is_user and name not in ("username", "password"):
        raise ValueError(f"option {number} must be username, password or, for PLAIN, user_<name>")
