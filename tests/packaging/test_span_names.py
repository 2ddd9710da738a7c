"""Every span that the source names is declared, and so is in the reference."""

import re

from aquifer_rpc.telemetry import semconv
from fixtures.deployment.members import ROOT

_NAMED = re.compile(r"""(?:\._?|_)span\(\s*f?"([^"]+)"|spanBuilder\("([^"]+)" \+""")


def _pattern(name):
    return re.sub(r"{[^}]*}", "{}", name)


def test_every_named_span_is_declared():
    declared = {
        _pattern(value.name) for value in vars(semconv).values() if isinstance(value, semconv.Span)
    }
    sources = [
        *(
            path
            for top in ("clients", "libs", "services")
            for path in ROOT.glob(f"{top}/*/src/**/*.py")
        ),
        *ROOT.glob("clients/kafka-plugin/src/main/**/*.java"),
    ]
    named = {
        _pattern(whole or f"{prefix}{{}}")
        for path in sources
        for whole, prefix in _NAMED.findall(path.read_text())
    }
    assert named >= {"merge segments", "broker/{}", "kafka-plugin/{}"}
    assert named <= declared
