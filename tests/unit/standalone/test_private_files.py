"""Other users of the machine cannot read the files of brokers and supervised programs."""

import subprocess
import sys
from pathlib import Path

import pytest
from aquifer_standalone.life import launcher_argv
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.polling import eventually_sync


def test_a_supervised_program_writes_private_files(tmp_path):
    command = launcher_argv(["/bin/sh", "-c", "mkdir store && : > store/records"], None)

    subprocess.run(command, cwd=tmp_path, umask=0o022, check=True, timeout=60)

    assert [path.stat().st_mode & 0o777 for path in sorted(tmp_path.rglob("*"))] == [0o700, 0o600]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_broker_leaves_out_other_users_before_it_writes(tmp_path):
    logs, file = tmp_path / "logs", tmp_path / "server.properties"
    file.write_text(
        f"node.id=1\nlog.dirs={logs}\nlisteners=PLAINTEXT://127.0.0.1:0\n"
        f"aquifer.metadata.endpoints={CLOSED_ADDRESS}\n"
    )
    with subprocess.Popen([sys.executable, "-m", "aquifer_broker", file], umask=0o022) as broker:
        try:
            status = Path(f"/proc/{broker.pid}/status")
            eventually_sync(lambda: "Umask:\t0027" in status.read_text())
        finally:
            broker.kill()

    assert not [
        path for path in (*tmp_path.glob("logs"), *logs.rglob("*")) if path.stat().st_mode & 7
    ]
