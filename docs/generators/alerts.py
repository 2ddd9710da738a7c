"""Gives each Prometheus alert its remedy and link, from the table in the manual."""

import json
import posixpath
import re
import sys

from generators.page import DOCS, ROOT

_PAGE = "docs/operate/monitoring.md"
_RUNBOOK = f"{{{{ $externalLabels.aquifer_source_url }}}}{_PAGE}#alerts"
_ROW = re.compile(r"^\| `(Aquifer\w+)` \| (.+) \| (.+) \|$", re.MULTILINE)
_LINK = re.compile(r"\[([^]]+)\]\(([^)]+)\)")
_INDENT = " " * 10


def alert_rules() -> str:
    """The file of rules, with a description and a link after each summary.

    Raises:
        SystemExit: An alert has no row in the manual.
    """
    rows = _ROW.findall((DOCS.parent / _PAGE).read_text())
    texts = {name: _LINK.sub(_as_text, f"{meaning} {action}") for name, meaning, action in rows}
    lines, name = [], ""
    for line in (ROOT / "deploy/prometheus/alerts.yml").read_text().splitlines():
        key, _, value = line.strip().partition(": ")
        if key == "- alert":
            name = value
        if key not in ("description", "runbook_url"):
            lines.append(line)
        if key == "summary":
            if name not in texts:
                sys.exit(f"{_PAGE} has no row for the alert {name}")
            lines.append(f"{_INDENT}description: {json.dumps(texts[name])}")
            lines.append(f"{_INDENT}runbook_url: {json.dumps(_RUNBOOK)}")
    return "\n".join(lines) + "\n"


def _as_text(link: re.Match[str]) -> str:
    """Writes a link as its words, and its target from the root of the source."""
    words, target = link.groups()
    if target.startswith("#"):
        return f"{words} ({_PAGE}{target})"
    return f"{words} ({posixpath.normpath(posixpath.join(posixpath.dirname(_PAGE), target))})"
