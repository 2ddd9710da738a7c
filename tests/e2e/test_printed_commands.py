"""What `aquifer-standalone` prints works when pasted, and `up` brings back the same healthy cluster."""

import json
import re
import sys
from pathlib import Path

import pytest
from aquifer_admin.traces.client import TraceQueries
from fixtures.deployment.reader import reader_in
from fixtures.polling import eventually
from fixtures.programs import require_program

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]


async def test_a_secure_cluster_on_other_ports_in_an_awkward_folder(tmp_path):
    programs = f"{Path(sys.executable).parent}:{Path(require_program('kcat')).parent}"
    folder = tmp_path / "Zoë's folder"
    folder.mkdir()

    def state():
        return json.loads((folder / "data/standalone.json").read_text())

    async with reader_in(folder, programs) as reader:
        await reader.run("make up --secure --stateless --brokers 1")
        await reader.run("aquifer topics create hello && echo kept | aquifer produce hello")
        options = state()["options"]

        printed = await reader.run("aquifer-standalone down >&2 && aquifer-standalone up")
        assert state()["options"] == options
        assert 'topic "hello"' in await reader.run(printed[printed.index("\nkcat ") :])
        assert await reader.run("aquifer consume hello --count 1") == "kept\n"
        [token] = tmp_path.rglob("security/viewer.token")
        async with TraceQueries(state()["collector"], timeout_s=60, token_file=token) as traces:
            await eventually(lambda: traces.recent("hello"), 60, 0.5)
            assert await traces.recent(failed_only=True) == []

        printed = await reader.run('aquifer-standalone stop-broker 1 --data "$PWD/data"')
        [hint] = re.findall("`(.*)`", printed)
        assert "broker 1 is running" in await reader.run(f"cd .. && {hint}")
