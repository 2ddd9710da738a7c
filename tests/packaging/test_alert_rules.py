"""Evaluates the alert rules with promtool."""

import json
import re
import subprocess

import yaml
from fixtures.deployment.members import ROOT
from fixtures.programs import require_program

RULES = ROOT / "deploy/prometheus/alerts.yml"
STORAGE = 'aquifer_probe_up_ratio{service_name="aquifer-storage"}'
LIFE = 'aquifer_process_up_ratio{service_name="aquifer-%s"}'
ERRORS = 'aquifer_rpc_server_duration_seconds_count{aquifer_rpc_code="DATA_LOSS"}'
TLS = 'aquifer_tls_reads_total{aquifer_outcome="refused"}'
KEY_READS = 'aquifer_oauth_key_reads_total{aquifer_outcome="failed"}'
LAG = 'aquifer_consumer_group_lag{aquifer_group="g",aquifer_topic="t",service_instance_id="broker-%d"}'
LOAD = 'aquifer_coordinator_shard_load{aquifer_coordinator_shard="%d",service_instance_id="%s"}'
HEALTHY = {
    "aquifer_replication_under_min_isr_partitions": "0x40",
    "aquifer_cluster_partitions_offline": "0x40",
    "aquifer_cluster_partitions_under_replicated": "0x35 3x5",
    STORAGE: "1x40",
    LIFE % "storage": "1x40",
    LIFE % "manager": "1x40",
    ERRORS: "3x40",
    TLS: "1x40",
    'aquifer_diskless_puts_total{aquifer_outcome="ok"}': "0+240x40",
    "aquifer_wal_oldest_age_seconds": "12000x40",
    "aquifer_cluster_shards_unserved": "0x39 1",
    "aquifer_coordinator_unmirrored_age_seconds": "0.9x40",
    "aquifer_coordinator_backlog_bytes": "17000000x40",
    "aquifer_coordinator_remembered_results_bytes": "60000000x40",
    LOAD % (0, "a"): "0.5x40",
    "aquifer_task_failing": "0x35 1x5",
    "aquifer_remote_copy_lag_age_milliseconds": "60000x40",
    "aquifer_loop_seconds_since_success": "0+60x40",
    "aquifer_loop_failures_total": "2x40",
    "aquifer_object_store_limit": "16x40",
    "db_client_connection_timeouts_total": "1x40",
    "aquifer_broker_remote_reads_limit": "8x40",
}
# The only alert that fires at minute 40, and the series that differ from HEALTHY, one sample a minute.
CASES = [
    (None, {}),
    (None, {LIFE % "storage": "1x37 stale"}),
    ("AquiferSilent", dict.fromkeys(HEALTHY, "1x10 stale")),
    ("AquiferServiceSilent", {LIFE % "manager": "1x10 stale"}),
    ("AquiferDependencyDown", {STORAGE: "1x30 0x10"}),
    ("AquiferPartitionsOffline", {"aquifer_cluster_partitions_offline": "0x35 1x5"}),
    ("AquiferTransactionsHanging", {"aquifer_transactions_hanging": "1x40"}),
    ("AquiferPartitionsUnderReplicated", {"aquifer_cluster_partitions_under_replicated": "3x40"}),
    ("AquiferPartitionsUnderMinIsr", {"aquifer_replication_under_min_isr_partitions": "1x40"}),
    (
        "AquiferWalUploadsFailing",
        {'aquifer_diskless_puts_total{aquifer_outcome="failed"}': "0+1x40"},
    ),
    ("AquiferWalReadsFailing", {"aquifer_diskless_read_errors_total": "0+1x40"}),
    ("AquiferWalFilesOld", {"aquifer_wal_oldest_age_seconds": "15000x40"}),
    ("AquiferWalFilesUnreadable", {"aquifer_wal_unreadable_files": "1x40"}),
    (
        "AquiferFinding",
        {
            (
                'aquifer_health_findings{aquifer_finding_code="offsets_missing",aquifer_finding_severity="error"}'
            ): "0x35 1x5"
        },
    ),
    (
        "AquiferLinkBehind",
        {
            (
                'aquifer_health_findings{aquifer_finding_code="link_behind",aquifer_finding_severity="warning"}'
            ): "0x25 1x15"
        },
    ),
    *(
        (
            alert,
            {
                (
                    f'aquifer_health_findings{{aquifer_finding_code="{code}",aquifer_finding_severity="{severity}"}}'
                ): "0x35 1x5"
            },
        )
        for alert, code, severity in (
            ("AquiferRedundancyLost", "peer_unreachable", "warning"),
            ("AquiferRedundancyLost", "coordinator_impaired", "warning"),
            ("AquiferFinding", "peer_unreachable", "error"),
        )
    ),
    (
        "AquiferBottleneck",
        {
            'aquifer_health_findings{aquifer_finding_code="bottleneck",aquifer_finding_severity="warning"}': "0x30 1x10"
        },
    ),
    ("AquiferShardsUnserved", {"aquifer_cluster_shards_unserved": "0x35 1x5"}),
    ("AquiferCoordinatorBusy", {LOAD % (1, "a"): "0.3x40"}),
    ("AquiferShardBusy", {LOAD % (0, "a"): "0.8x40"}),
    # Another coordinator has taken the second shard.
    (None, {LOAD % (1, "a"): "0.3x30 stale", LOAD % (1, "b"): "_x30 0.3x10"}),
    ("AquiferJournalNotMirrored", {"aquifer_coordinator_unmirrored_age_seconds": "0x35 60+60x5"}),
    ("AquiferCoordinatorNearlyFull", {"aquifer_coordinator_backlog_bytes": "60000000x40"}),
    (
        "AquiferCoordinatorNearlyFull",
        {"aquifer_coordinator_remembered_results_bytes": "250000000x40"},
    ),
    ("AquiferTasksFailing", {"aquifer_task_failing": "1x40"}),
    ("AquiferCopyLagOld", {"aquifer_remote_copy_lag_age_milliseconds": "4000000x40"}),
    ("AquiferTasksFailing", {'aquifer_kafka_tasks_failing{aquifer_kafka_cluster="a"}': "1x40"}),
    ("AquiferCopyLagOld", {"aquifer_kafka_copy_lag_age_milliseconds": "4000000x40"}),
    ("AquiferLoopFailing", {"aquifer_loop_failures_total": "0+1x40"}),
    ("AquiferStoreRefuses", {"aquifer_object_store_limit": "0.5x40"}),
    ("AquiferInternalErrors", {ERRORS: "0+1x40"}),
    ("AquiferInternalErrors", {ERRORS: "_x37 1x3"}),
    ("AquiferCertificatesRefused", {TLS: "0+1x40"}),
    ("AquiferProviderUnreachable", {KEY_READS: "0+6x40"}),
    (None, {KEY_READS: "0x33 1x7"}),
    ("AquiferDatabaseConnectionsExhausted", {"db_client_connection_timeouts_total": "0+1x40"}),
    ("AquiferColdReadsHeldUp", {"aquifer_broker_remote_reads_limit": "1x40"}),
    ("AquiferConsumerGroupLagging", {LAG % 1: "0+100x40"}),
    ("AquiferConsumerGroupLagging", {LAG % 1: "600x40", LAG % 2: "600x40"}),
    ("AquiferShareGroupLagging", {"aquifer_share_group_lag": "0+100x40"}),
    # Small, catching up, busy, deleted, and counted twice while the collector remembers a former leader.
    (None, {LAG % 1: "900x40"}),
    (None, {LAG % 1: "90000-1000x40", "aquifer_share_group_lag": "90000-1000x40"}),
    (None, {LAG % 1: "5000 9000 7000 " * 14}),
    (None, {LAG % 1: "5000x35 stale"}),
    (None, {LAG % 1: "600x40", LAG % 2: "_x35 600x5"}),
]


def test_every_alert_has_a_case():
    groups = yaml.safe_load(RULES.read_text())["groups"]
    assert {rule["alert"] for group in groups for rule in group["rules"]} == {
        alert for alert, _ in CASES if alert
    }


def test_every_alert_carries_its_remedy_and_links_to_pages_that_exist():
    [group] = yaml.safe_load(RULES.read_text())["groups"]
    for rule in group["rules"]:
        annotations = rule["annotations"]
        assert annotations["description"].count(". ") >= 1, rule["alert"]
        assert "docs/operate/monitoring.md#alerts" in annotations["runbook_url"]
        for page in re.findall(r"docs/[\w/-]+\.md", " ".join(annotations.values())):
            assert (ROOT / page).is_file()


def promtool_test(alert, changes):
    firing = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "40m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if alert else [],
    }
    series = [{"series": name, "values": values} for name, values in (HEALTHY | changes).items()]
    name = f"{alert} for {changes}"
    return {"name": name, "interval": "1m", "input_series": series, "promql_expr_test": [firing]}


def test_exactly_the_expected_alert_fires(tmp_path):
    tests = [promtool_test(*case) for case in CASES]
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    done = subprocess.run(
        [require_program("promtool"), "test", "rules", file],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
