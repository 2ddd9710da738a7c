"""The images themselves, and the release that holds them."""

import subprocess
import sys

import pytest
from aquifer_core import __version__
from fixtures.containers.images import REPOSITORY, TARGETS, output_of, save_node_archive
from fixtures.deployment.members import ROOT
from fixtures.programs import require_program

_PEERS = ("STORAGE__ENDPOINTS=storage:7100", "METADATA__ENDPOINTS=metadata:7200")
_OPTIONS = {
    "storage": [
        f"--env=AQUIFER_STORAGE_{each}"
        for each in (
            "METADATA__ENDPOINTS=metadata:7200",
            "S3__ENDPOINT=http://minio:9000",
            "S3__BUCKET=bucket",
            "S3__ACCESS_KEY=key",
            "S3__SECRET_KEY=key",
        )
    ],
    "metadata": ["--env=AQUIFER_METADATA_DATABASE__DSN=postgresql://postgres/aquifer"],
    "manager": [f"--env=AQUIFER_MANAGER_{each}" for each in _PEERS],
    "coordinator": [f"--env=AQUIFER_COORDINATOR_{each}" for each in _PEERS],
    "broker": [
        f"--volume={ROOT}/deploy/docker/server.properties:/etc/aquifer/server.properties:ro"
    ],
    "admin": [],
}


@pytest.fixture(scope="module")
def built(docker_engine, tmp_path_factory):
    """Also leaves the archive for a Kubernetes node that has no Docker beside it."""
    save_node_archive(tmp_path_factory.mktemp("last-release"))


@pytest.mark.parametrize("target", TARGETS)
def test_a_program_that_is_stopped_at_once_ends(built, target, report_figure):
    """Without a network, each would wait for its peers for good."""
    image = f"{REPOSITORY}/{target}:{__version__}"
    report_figure(f"{image}: {output_of('docker', 'images', '--format={{.Size}}', image).strip()}")
    words = ["console"] * (target == "admin")
    run = ("docker", "run", "--detach", "--network=none", "--env=AQUIFER_PRIVATE_NETWORK=true")
    container = output_of(*run, *_OPTIONS[target], image, *words).strip()
    try:
        output_of("docker", "kill", "--signal=TERM", container)
        code = subprocess.check_output(["docker", "wait", container], text=True, timeout=60)
        assert int(code) in (0, 143), output_of("docker", "logs", container)
    finally:
        output_of("docker", "rm", "--force", "--volumes", container)


def test_a_release_has_the_chart_and_the_images_with_their_checksums(built, kafka_plugin, tmp_path):
    require_program("helm")
    output_of(sys.executable, ROOT / "deploy/dist.py", tmp_path / "dist", "--complete")
    checked = output_of("sha256sum", "--strict", "-c", "SHA256SUMS", cwd=tmp_path / "dist")
    archive = f"aquifer-images-{__version__}.tar"
    assert {f"aquifer-{__version__}.tgz: OK", f"{archive}: OK"} < set(checked.splitlines())
    loaded = output_of("docker", "load", "--input", tmp_path / "dist" / archive)
    assert all(f"aquifer/{target}:{__version__}" in loaded for target in TARGETS)
