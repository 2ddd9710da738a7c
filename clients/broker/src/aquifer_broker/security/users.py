"""Users from the broker's own files. They do not depend on the database."""

import asyncio
import hashlib
import hmac
import re
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.cluster_metadata.access import MIN_SCRAM_ITERATIONS, SCRAM_HASHES, ScramCredential
from aquifer_core.config.text import decode_edited_text, find_quotes_or_comment
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import iter_properties

from aquifer_broker.config.security import ListenerSecurity, invalid_setting

logger = structlog.get_logger(__name__)

_FILE_KEY: Final = "aquifer.sasl.users.file"
_LOGIN_KEY: Final = "aquifer.sasl.inter.broker.user"


def read_users(path: Path) -> dict[str, str]:
    """Returns the passwords in a properties file of `name=password` lines, by user name.

    Raises:
        InvalidConfigurationError: The file is unreadable or has a mistake. The message names the
            line, and quotes nothing from the file.
    """
    users: dict[str, str] = {}
    try:
        for line, entry in iter_properties(decode_edited_text(path.read_bytes())):
            password = entry.value.strip()
            problem = _find_mistake(entry.source)
            if not problem and re.search("[\ud800-\udfff]", password):
                problem = r"a \uXXXX escape is half of a surrogate pair; write the character itself"
            if not problem and users.setdefault(entry.key, password) != password:
                problem = "the user already has another password; keep one"
            if problem:
                raise invalid_setting(_FILE_KEY, f"{path}: line {line}: {problem}")
    except (OSError, ValueError) as error:
        raise invalid_setting(_FILE_KEY, f"cannot read {path}: {error}") from None
    return users


def _find_mistake(source: str) -> str | None:
    """Returns what is wrong with the raw text of one `name=password` entry, or None if it is fine."""
    if not re.match(r"[ \t]*\w[\w.@+/-]*[ \t]*=\s*[^\s]", source):
        return "expected name=password"
    # Allowed escapes are blanked out, so that only stray backslashes, quotes and comments remain.
    unescaped = re.sub(r"\\(u[0-9a-fA-F]{4}|[^\w\s])", "_", source)
    if "\\" in unescaped:
        return r"write a backslash in a password as \\"
    if mistake := find_quotes_or_comment(unescaped.partition("=")[2]):
        return f"the password {mistake}; remove that, or put a backslash before a character of the password"
    return None


def scram_credential(
    name: str, mechanism: str, salt: bytes, iterations: int, salted_password: bytes
) -> ScramCredential:
    """Derives the SCRAM verifier from a salted password, which is what Kafka's admin clients send."""
    digest = SCRAM_HASHES[mechanism]
    return ScramCredential(
        name=name,
        mechanism=mechanism,
        iterations=iterations,
        salt=salt,
        stored_key=hashlib.new(
            digest, hmac.digest(salted_password, b"Client Key", digest)
        ).digest(),
        server_key=hmac.digest(salted_password, b"Server Key", digest),
    )


class StaticUsers:
    """A listener's users from the users file and from JAAS.

    Attributes:
        login: The name and password with which this broker logs in to others.
        client_passwords: By name, without a login that only this broker's JAAS line has.
    """

    def __init__(self, listener: ListenerSecurity, login_mechanism: str | None) -> None:
        """Loads the users. `login_mechanism` is set only for the inter-broker listener.

        Raises:
            InvalidConfigurationError: The users file or the inter-broker login is invalid.
        """
        self.login = ("", "")
        self.client_passwords: Mapping[str, str] = {}
        self._listener = listener
        self._login_mechanism = login_mechanism
        self._secret = secrets.token_bytes()  # The key for salts, decoys and password comparisons.
        # Both are keyed by (user name, mechanism).
        self._passwords: dict[tuple[str, str], str] = {}
        self._verifiers: dict[tuple[str, str], ScramCredential] = {}
        self._last_error = ""
        self._load()

    def has_password(self, name: str, password: str) -> bool:
        """Checks a PLAIN login in constant time."""
        known = self._passwords.get((name, "PLAIN"))
        return hmac.compare_digest(self._sign(known or ""), self._sign(password)) and bool(known)

    def verifier(self, name: str, mechanism: str) -> ScramCredential | None:
        return self._verifiers.get((name, mechanism))

    def decoy(self, name: str, mechanism: str) -> ScramCredential:
        """A verifier that matches no password, so that an unknown user fails like a wrong password."""
        return scram_credential(
            name, mechanism, self._salt(name), MIN_SCRAM_ITERATIONS, self._secret
        )

    async def reload(self) -> None:
        """Rereads the file. The previous users stay in force while it is invalid."""
        try:
            if await asyncio.to_thread(self._load):
                logger.info("users_file_read", listener=self._listener.name)
            self._last_error = ""
        except InvalidConfigurationError as error:
            if str(error) != self._last_error:
                logger.warning("users_file_refused", error=str(error))
            self._last_error = str(error)

    def _load(self) -> bool:
        """Reads the users from the users file and from JAAS, and returns whether any password changed.

        A user in the file can sign in by every mechanism of the listener. On the inter-broker
        listener, this broker's own login is determined too, and added as a user.

        Raises:
            InvalidConfigurationError: The file or the inter-broker login is invalid. Nothing
                changes.
        """
        jaas, path = self._listener.jaas, self._listener.users_file
        users = read_users(Path(path)) if path else {}
        passwords = {
            (name, mechanism): password for name, password in users.items() for mechanism in jaas
        }
        # As in Kafka, the JAAS option `user_NAME=PASSWORD` defines a user for PLAIN.
        for option, password in jaas.get("PLAIN", {}).items():
            if option.startswith("user_"):
                passwords.setdefault((option.removeprefix("user_"), "PLAIN"), password)
        client_passwords = {name: password for (name, _), password in passwords.items()}
        login = self.login
        if mechanism := self._login_mechanism:
            name = jaas[mechanism].get("username") or self._listener.inter_broker_user or ""
            password = jaas[mechanism].get("password") or users.get(name, "")
            if not password:
                raise invalid_setting(_LOGIN_KEY, f"add user {name!r} to {_FILE_KEY}")
            # The SCRAM library normalizes characters outside printable ASCII, but Kafka's verifiers
            # are derived without that step, so the two would not match.
            if mechanism != "PLAIN" and not re.fullmatch("[ -~]+", name + password):
                raise InvalidConfigurationError(
                    "the inter-broker SCRAM login must be printable ASCII"
                )
            if passwords.setdefault((name, mechanism), password) != password:
                raise InvalidConfigurationError(
                    f"inter-broker user {name!r} has two passwords; make them equal"
                )
            login = (name, password)
        self.client_passwords = client_passwords
        if passwords == self._passwords:
            return False
        self._verifiers = {
            (name, mechanism): self._derive(name, mechanism, password)
            for (name, mechanism), password in passwords.items()
            if mechanism in SCRAM_HASHES
        }
        self._passwords, self.login = passwords, login
        return True

    def _derive(self, name: str, mechanism: str, password: str) -> ScramCredential:
        salt = self._salt(name)
        salted = hashlib.pbkdf2_hmac(
            SCRAM_HASHES[mechanism], password.encode(), salt, MIN_SCRAM_ITERATIONS
        )
        return scram_credential(name, mechanism, salt, MIN_SCRAM_ITERATIONS, salted)

    def _salt(self, name: str) -> bytes:
        return self._sign(f"salt of {name}")

    def _sign(self, text: str) -> bytes:
        return hmac.digest(self._secret, text.encode(), "sha256")
