"""Principals of client certificates, named as Apache Kafka names them (KIP-371)."""

import re
import warnings
from typing import Any, Final

_RULE: Final = re.compile(
    r"\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,\s*|$)"
)
_REFERENCE: Final = re.compile(r"\\(.)|\$(\d+)|\$\{(\w+)\}")
_KEYWORDS: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}


class PrincipalMapper:
    """Applies `ssl.principal.mapping.rules`: the first rule that matches the whole subject wins."""

    def __init__(self, text: str) -> None:
        """Raises `ValueError` for an invalid rule."""
        # Each rule has a pattern, a replacement, and "L" or "U" if it changes the result's case.
        self._rules: list[tuple[re.Pattern[str], str, str]] = []
        rest = text or "DEFAULT"
        while rest:
            label = f"rule {len(self._rules) + 1}"
            match = _RULE.match(rest)
            if match is None:
                raise ValueError(f"{label} must be DEFAULT or RULE:pattern/replacement/[LU]")
            # DEFAULT has no pattern, and maps the whole subject to itself.
            pattern, replacement, case = (
                ("(?s).+", "$0", "") if match[1] is None else match.groups()
            )
            try:
                self._rules.append((*_compile(pattern, replacement), case))
            except (re.error, IndexError, FutureWarning) as error:
                raise ValueError(f"{label} is not a supported expression: {error}") from None
            rest = rest[match.end() :]

    def principal(self, subject: str) -> str | None:
        """The principal for a distinguished name; None if no rule applies."""
        for pattern, template, case in self._rules:
            if pattern.fullmatch(subject):
                name = pattern.sub(template, subject)
                return "User:" + {"L": name.lower(), "U": name.upper()}.get(case, name)
        return None


def subject_of(certificate: bytes) -> str:
    """The subject of a DER certificate in RFC 2253 form, as Java's `X500Principal` writes it."""
    from asn1crypto import x509  # type: ignore[import-untyped]  # noqa: PLC0415

    names = list(x509.Certificate.load(certificate).subject.chosen)
    return ",".join("+".join(map(_attribute, name)) for name in reversed(names))


def _attribute(attribute: Any) -> str:
    """Writes one attribute of a distinguished name in RFC 2253 form, such as `CN=alice`.

    A type without a keyword such as `CN` is written as its OID, with the value in hex.
    """
    oid, value = attribute["type"].dotted, attribute["value"]
    if oid not in _KEYWORDS:
        return f"{oid}=#{value.dump().hex()}"
    # A backslash goes before each special character, and before each leading or trailing space.
    escaped = re.sub(
        r'[,=+<>#;"\\]|^ +| +\Z',
        lambda match: "".join(f"\\{character}" for character in match[0]),
        value.native,
    )
    return f"{_KEYWORDS[oid]}={escaped}".replace("\0", r"\00")


def _compile(pattern: str, replacement: str) -> tuple[re.Pattern[str], str]:
    """Translates a rule from Java's syntax for named groups and `$` references to Python's.

    It returns the compiled pattern and the replacement template.
    """

    def reference(match: re.Match[str]) -> str:
        """Translates an escaped character, a `$n` or a `${name}` in the replacement."""
        escaped_character: str | None = match[1]
        if escaped_character:
            return escaped_character.replace("\\", r"\\")
        group_number, group_name = match[2], match[3]
        return rf"\g<{group_number or group_name}>"

    python_pattern = re.sub(r"\(\?<(?=\w)", "(?P<", pattern)  # `(?<name>` becomes `(?P<name>`.
    # Python only warns of Java's nested character classes, and would match them differently.
    with warnings.catch_warnings(action="error", category=FutureWarning):
        compiled = re.compile(python_pattern, re.ASCII)
    template = _REFERENCE.sub(reference, replacement)
    compiled.sub(template, "")  # validates the references
    return compiled, template
