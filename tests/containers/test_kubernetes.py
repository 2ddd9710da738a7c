"""The chart on a real node, with security on and clients writing. The commands are the manual's."""

import json

import pytest
from aquifer_core import __version__
from fixtures.containers.helm_release import PAGE, helm_release
from fixtures.containers.images import REPOSITORY, copy_last_release
from fixtures.containers.load import until, until_tiered
from fixtures.deployment.manual import block
from fixtures.deployment.previous_release import PREVIOUS_VERSION

SERVICES = ("storage", "metadata", "manager", "coordinator")
STATELESS = "--set statelessBroker.enabled=true,statelessBroker.replicas=1"
UPGRADE = "helm upgrade aquifer deploy/helm -n aquifer --reuse-values --force-conflicts --wait --timeout 30m"


def test_an_upgrade_from_the_last_release_keeps_clients_writing(
    node_images, tmp_path, report_figure
):
    if f"{REPOSITORY}/broker:{PREVIOUS_VERSION}" not in node_images:
        pytest.skip(
            f"the node lacks the images of {PREVIOUS_VERSION}; run this target with Docker first"
        )
    (tmp_path / "last").mkdir()
    copy_last_release(tmp_path / "last")
    with helm_release(node_images, tmp_path, report_figure) as release:
        release.install("last/deploy/helm")
        with release.load.during("upgrade"):
            release.run(
                f"VERSION={__version__}\n" + block("docs/install/upgrading.md", "With Helm")
            )
            release.until_settled()
        for pod in release.pods():
            [container], [state] = pod["spec"]["containers"], pod["status"]["containerStatuses"]
            assert container["image"].endswith(__version__)
            assert ("exec" in container["readinessProbe"]) == (container["name"] == "console")
            assert state["restartCount"] == 0
        assert "read back" in release.run("helm test aquifer -n aquifer --logs")


def test_an_upgrade_with_two_of_each_service_keeps_clients_writing(
    node_images, tmp_path, report_figure
):
    """One `helm upgrade` replaces all pods."""
    components = (*SERVICES, "broker")
    with helm_release(node_images, tmp_path, report_figure) as release:
        release.install(options=" ".join(f"--set {each}.replicas=2" for each in SERVICES))
        before = {pod["metadata"]["uid"] for each in components for pod in release.pods(each)}
        assert len(before) == 11
        changes = " ".join(f"--set {each}.podAnnotations.upgrade=first" for each in components)
        with release.load.during("upgrade with two of each"):
            release.run(f"{UPGRADE} {changes}")
            release.until_settled()
        assert before.isdisjoint(pod["metadata"]["uid"] for pod in release.pods())
        assert "read back" in release.run("helm test aquifer -n aquifer --logs")


@pytest.fixture(scope="module")
def installed(node_images, tmp_path_factory, report_figure):
    """Three brokers with disks and a stateless one, whose first records are only in the bucket."""
    with helm_release(node_images, tmp_path_factory.mktemp("chart"), report_figure) as release:
        release.install(options=STATELESS)
        with release.load.during("tiering"):
            until_tiered(release.operate)
        yield release


def test_the_page_writes_and_reads_a_record(installed):
    printed = installed.run(block("docs/install/kubernetes.md", "Write and read"))
    assert "first record" in printed
    installed.operate("topics delete hello --yes")


def names(pods):
    return [pod["metadata"]["name"] for pod in pods]


def one_of_each(release):
    return [names(release.pods(component))[0] for component in (*SERVICES, "broker")]


def scale(release, count):
    for name in (*SERVICES, "stateless"):
        kind = "statefulset" if name == "manager" else "deployment"
        release.run(f"kubectl -n aquifer scale {kind} aquifer-{name} --replicas={count}")


def test_every_part_scales_up_and_down(installed):
    with installed.load.during("scaling up"):
        installed.run(f"{UPGRADE} --set broker.replicas=4")
        scale(installed, 2)
        installed.until_settled()
        installed.operate("rebalance --apply")
    removal = block("docs/side/replication.md", "Removing a broker").replace("aquifer ", "operate ")
    drain, remove = removal.split("# stop the broker")
    with installed.load.during("scaling down"):
        scale(installed, 1)
        installed.run(drain)
        installed.run(f"{UPGRADE} --set broker.replicas=3")
        installed.run("kubectl -n aquifer wait pod/aquifer-broker-3 --for=delete --timeout=10m")
        until(lambda: installed.run(remove))
        installed.until_settled()


def test_pods_are_evicted_and_killed(installed):
    with installed.load.during("evictions"):
        for name in one_of_each(installed):
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
            path = f"/api/v1/namespaces/{installed.namespace}/pods/{name}/eviction"
            installed.run(f"echo '{json.dumps(eviction)}' | kubectl create --raw {path} -f -")
        installed.until_settled()
    with installed.load.during("kills"):
        killed = [*one_of_each(installed), names(installed.pods("broker"))[-1]]
        for name in killed:
            # The program is the only child of the container's init.
            program = "$(< /proc/1/task/1/children)"
            installed.run(
                f"kubectl -n aquifer exec {name} -- bash -c 'kill -KILL {program}' || true"
            )

        def restarted():
            pods = installed.pods()
            return names(
                pod for pod in pods if pod["status"]["containerStatuses"][0]["restartCount"]
            )

        until(lambda: set(killed) <= set(restarted()))
        installed.until_settled()


def test_a_new_installation_has_the_records_and_the_credentials(installed):
    installed.run(block(PAGE, "Uninstall"))
    assert not installed.pods()
    installed.install(options=STATELESS, again=True)
    with installed.load.during("after the new installation"):
        installed.until_settled()


def test_a_lost_database_is_rebuilt(installed):
    with installed.load.during("before the loss"):
        installed.until_settled()
    installed.run(f"kubectl -n {installed.backends} delete pod -l app=postgres --grace-period=1")
    installed.run(f"kubectl -n {installed.backends} rollout status deployment/postgres")
    installed.run(block(PAGE, "A lost database"))
    installed.operate("access confirm --apply")
    installed.operate("metadata confirm --apply")
    with installed.load.during("after the rebuild"):
        installed.until_settled()
