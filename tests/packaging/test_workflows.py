"""The GitHub workflows run only what they name exactly, and keep a token that may write from the project's code."""

import re

import yaml
from fixtures.deployment.members import ROOT

WORKFLOWS = [yaml.safe_load(path.read_text()) for path in (ROOT / ".github/workflows").iterdir()]
JOBS = [job for workflow in WORKFLOWS for job in workflow["jobs"].values()]


def test_every_action_is_githubs_own_and_pinned_to_a_commit():
    actions = [step["uses"] for job in JOBS for step in job.get("steps", ()) if "uses" in step]
    assert actions
    assert [
        each for each in actions if not re.fullmatch(r"actions/[\w-]+@[0-9a-f]{40}", each)
    ] == []


def test_the_job_that_may_write_only_hands_files_to_gh():
    assert all(workflow["permissions"] == {"contents": "read"} for workflow in WORKFLOWS)
    [job] = [job for job in JOBS if "permissions" in job]
    download, create = job["steps"]
    assert download["uses"].startswith("actions/download-artifact@")
    assert create["run"].startswith("gh release create ")
