"""The shell blocks of the README and of docs/tutorial.md run as printed, except for addresses."""

import re
import shlex
import sys

import pytest
from fixtures.deployment.main_job import succeed
from fixtures.deployment.members import ROOT
from fixtures.polling import eventually
from fixtures.scheduling import group_fixture
from fixtures.stack.suite import quick_settings, running_suite

_DEADLINE_S = 120

pytestmark = pytest.mark.timeout(600)


@group_fixture
def cluster(tmp_path_factory):
    """Takes the place of `make up`, whose ports are fixed."""
    settings = quick_settings(tmp_path_factory.mktemp("tutorial"), brokers=3, coordinators=1)
    with running_suite(settings) as running:
        yield running


def steps(page):
    """Each shell block, with the output that follows it."""
    block = r"((?:(?!```).*\n)*)```\n"
    return re.findall(rf"^```sh\n{block}(?:\n```text\n{block})?", (ROOT / page).read_text(), re.M)


async def run(cluster, script):
    python = shlex.quote(sys.executable)
    lines = [
        f'python() {{ {python} "$@"; }}',
        'aquifer() { python -m aquifer_admin "$@"; }',
        *(
            f"export AQUIFER_ADMIN_{name.upper()}={cluster.stack.address(name)}"
            for name in ("storage", "metadata", "manager")
        ),
        re.sub(r"^(make up|source .*)$", "", script, flags=re.M),
    ]
    script = "\n".join(lines).replace("127.0.0.1:9092", cluster.bootstrap)
    return await succeed(("bash", "-ec", script))


def shows(output, expected):
    """Tables are compared by their words; their ids, sizes and offsets vary."""
    if not expected[0].isupper():
        return output == expected
    return set(re.findall(r"(?<!\S)(?:[A-Z_]+|orders\S*)(?!\S)", expected)) <= set(output.split())


async def test_the_readme_produces_and_consumes_a_record(cluster):
    [(script, _)] = steps("README.md")
    assert (await run(cluster, script)).endswith("b'first record'\n")


async def test_the_tutorial_prints_what_it_shows(cluster):
    functions = ""
    for script, expected in steps("docs/tutorial.md"):
        if expected and re.fullmatch(r"aquifer .*\n", script):

            async def is_shown(script=script, expected=expected):
                return shows(await run(cluster, script), expected)

            await eventually(is_shown, _DEADLINE_S)
        else:
            output = await run(cluster, functions + script)
            assert not expected or shows(output, expected), output
        functions += "".join(re.findall(r"^\w+\(\) \{\n.*?^\}\n", script, re.M | re.S))
    assert "consume()" in functions
