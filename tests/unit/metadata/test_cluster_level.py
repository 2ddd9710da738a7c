"""Which processes keep the cluster level from rising."""

import pytest
from aquifer_core.health.roster import RUNNING, SILENT, STOPPED, Replica
from aquifer_core.upgrade.level import LATEST_LEVEL
from aquifer_metadata.domain.roster.attendance import Process
from aquifer_metadata.domain.roster.level import LevelKeeper, Member, level_findings
from aquifer_metadata.domain.roster.succession import replicas_of

OLD, NEW = LATEST_LEVEL - 1, LATEST_LEVEL


class Store:
    async def brokers(self):
        return []

    async def raise_level(self, level):
        return level


class Plugins:
    """Has read no report until it is refreshed."""

    def __init__(self, *reported):
        self._reported, self._read = reported, ()

    def members(self):
        return self._read

    async def refresh(self):
        self._read = self._reported


def run(host, level, state=RUNNING, *, began_s=9000, ended_s=0, name=None):
    replica = Replica(
        "storage", name or host, host, (f"{host}:1",), "", state, (), 1000 * ended_s, level=level
    )
    return Process(replica, 1000 * began_s)


@pytest.mark.parametrize(
    ("processes", "remedy"),
    [
        pytest.param([run("a", OLD), run("b", NEW, began_s=5)], "upgrade it", id="runs"),
        pytest.param([run("a", NEW), run("a", OLD)], "upgrade it", id="one worker"),
        pytest.param(
            [run("a", OLD, name="x"), run("b", NEW, name="x")], "upgrade it", id="shares a name"
        ),
        pytest.param([run("a", OLD, SILENT, ended_s=5000)], "services forget a:1", id="silent"),
        pytest.param([run("a", OLD, STOPPED, ended_s=60)], "a wait of 9", id="just stopped"),
        pytest.param([run("a", OLD, STOPPED, ended_s=700)], None, id="stopped long ago"),
        pytest.param([run("a", OLD, ended_s=9), run("a", NEW, began_s=5)], None, id="restarted"),
        pytest.param(
            [run("a", OLD, SILENT, ended_s=90), run("b", NEW, began_s=5)], None, id="replaced"
        ),
        pytest.param([run("a", NEW + 1)], None, id="newer than the metadata service"),
    ],
)
async def test_a_process_counts_while_it_may_come_back_unchanged(processes, remedy):
    keeper = LevelKeeper(Store())
    behind = await keeper.review(OLD, replicas_of(processes), Plugins())
    remedies = [finding.remedy for finding in level_findings(keeper.level, behind)]
    if remedy is None:
        assert (keeper.level, remedies) == (NEW, [])
    else:
        assert keeper.level == OLD
        assert remedy in remedies[0]


async def test_a_plugin_whose_report_is_unread_holds_the_level_back():
    keeper, jar = LevelKeeper(Store()), Member("jar", OLD)
    assert (await keeper.review(OLD, [], Plugins(jar)), keeper.level) == ([jar], OLD)


@pytest.mark.parametrize(("state", "codes"), [(RUNNING, ["process_outdated"]), (STOPPED, [])])
async def test_an_outdated_process_is_an_error_only_while_it_runs(state, codes):
    behind = await LevelKeeper(Store()).review(NEW, replicas_of([run("a", OLD, state)]), Plugins())
    assert [finding.code for finding in level_findings(NEW, behind)] == codes
