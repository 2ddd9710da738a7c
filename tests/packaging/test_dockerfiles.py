"""Every image is made the same way: pinned base, exactly its members, a numeric non-root user."""

import json
import re
import runpy
import subprocess

import pytest
from fixtures.deployment.helm import without_init
from fixtures.deployment.members import ROOT, closure, members

_FOLDERS = {
    "storage": "services/storage",
    "metadata": "services/metadata",
    "manager": "services/manager",
    "coordinator": "services/coordinator",
    "broker": "clients/broker",
    "admin": "clients/admin",
}
every_target = pytest.mark.parametrize("target", _FOLDERS)


def _stages(folder="."):
    """The instructions of each stage, as pairs of keyword and arguments."""
    text = re.sub(r"\\\n\s*", " ", (ROOT / folder / "Dockerfile").read_text())
    stages = {}
    for line in text.splitlines():
        word, _, rest = line.partition(" ")
        if word == "FROM":
            rest, name = rest.split(" AS ")
            stage = stages[name] = []
        if word and not word.startswith("#"):
            stage.append((word, rest))
    return stages


def _values(stage, instruction):
    """Arguments of an instruction in a stage and in those that it extends."""
    stages = _stages()
    base = stages[stage][0][1]
    inherited = _values(base, instruction) if base in stages else []
    return inherited + [rest for word, rest in stages[stage] if word == instruction]


def _copied(target):
    return [each for text in _values(f"{target}-build", "COPY") for each in text.split()[:-1]]


def _member_of(target):
    return next(member for member in members().values() if member.folder == _FOLDERS[target])


def test_every_process_of_the_suite_has_an_image():
    assert {name for name in _stages() if _values(name, "ENTRYPOINT")} == set(_FOLDERS)
    with_commands = {member.folder for member in members().values() if member.scripts}
    assert with_commands - {"deploy/standalone"} == set(_FOLDERS.values())


def test_a_build_without_a_target_fails_and_names_the_targets():
    word, command = list(_stages().values())[-1][-1]
    assert word == "RUN"
    assert command.endswith("&& false")
    assert all(target in command for target in _FOLDERS)


def test_the_base_is_pinned_and_the_same_for_all():
    [base] = {_values(name, "FROM")[0] for name in _stages()}
    assert re.fullmatch(
        rf"python:{(ROOT / '.python-version').read_text().strip()}\.\d+-slim-\w+", base
    )


@every_target
def test_an_image_holds_its_member_and_what_that_needs(target):
    needed = {members()[name].folder for name in closure(_member_of(target).name)}
    copied = _copied(target)
    manifests = {each for each in copied if each.endswith("/pyproject.toml")}
    assert manifests == {f"{folder}/pyproject.toml" for folder in needed}
    sources = tuple(f"{each}/" for each in copied)
    assert {m.folder for m in members().values() if f"{m.folder}/".startswith(sources)} == needed
    assert _values(target, "COPY") == [
        "deploy/docker/aquifer-ready /usr/local/bin/",
        f"--from={target}-build /venv /venv",
    ]


@every_target
def test_all_images_install_third_party_packages_before_copying_sources(target):
    steps = "\n".join(map(" ".join, _stages()[f"{target}-build"]))
    assert re.fullmatch(
        r"FROM build\n(COPY \S+/pyproject.toml \S+\n)+RUN sh deploy/docker/install.sh third-party\n"
        r"(COPY (\S+) \3\n)+RUN sh deploy/docker/install.sh members",
        steps,
    )
    assert _values(target, "FROM")[-1] == "runtime"


@every_target
def test_the_process_is_the_members_command_and_not_root(target):
    assert _values(target, "USER") == ["10001:10001"]
    [entry_point] = _values(target, "ENTRYPOINT")
    assert without_init(json.loads(entry_point))[0] in _member_of(target).scripts


@every_target
def test_every_server_has_a_health_check(target):
    [check] = _values(target, "HEALTHCHECK")
    if target == "admin":
        assert check == "NONE"
        return
    command = json.loads(check[check.index("CMD") + 3 :])
    assert command == ["aquifer-ready"]
    grpc_port = int(_values(target, "EXPOSE")[0].split()[-1])
    assert f"AQUIFER_READINESS_LISTEN=127.0.0.1:{grpc_port + 99}" in _values(target, "ENV")


@every_target
def test_the_build_context_has_what_is_copied(target):
    """`.dockerignore` lets through what it names after an exclamation mark."""
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    allowed = [line.removeprefix("!") for line in lines if line.startswith("!")]
    for source in _copied(target):
        assert (ROOT / source).exists(), source
        assert any(source == each or source.startswith(f"{each}/") for each in allowed), source


@every_target
def test_the_dockerfile_in_a_members_folder_builds_its_target(target):
    stages = _stages(_FOLDERS[target])
    assert list(stages) == ["build", f"{target}-build", "runtime", target]
    assert stages.items() <= _stages().items(), "run deploy/docker/split_dockerfile.py"


def test_the_generated_dockerfiles_are_current():
    generated = runpy.run_path(str(ROOT / "deploy/docker/split_dockerfile.py"))["split"]()
    # The Strimzi example extends a Kafka image.
    found = {each for each in ROOT.glob("*/*/Dockerfile") if each.parents[1].name != "build"}
    found.remove(ROOT / "deploy/strimzi/Dockerfile")
    assert {path: path.read_text() for path in found} == generated


def test_a_checkout_on_windows_changes_no_line_end():
    """Git for Windows sets core.autocrlf, and no container's shell runs a script with CRLF."""
    listed = subprocess.check_output(["git", "ls-files", "--eol"], cwd=ROOT, text=True)
    wanted = r"i/(lf|none|-text) +\S+ +attr/(text=auto eol=lf|-text)"
    assert not [line for line in listed.splitlines() if not re.match(wanted, line)]
