"""Making room in CI's budget must leave a run of every capability, on real processes or in the simulation."""

import ast

import pytest
from fixtures.deployment.members import ROOT

PLUGIN = "e2e/kafka_plugin"
# Each value is a module and the beginning of a test's name.
CAPABILITIES = {
    "classic topics": "e2e/test_main_job a_classic_topic",
    "tiered topics": "e2e/test_main_job a_tiered_topic",
    "leader-based diskless topics": "e2e/test_main_job a_diskless_topic",
    "coordinated topics": "e2e/test_main_job a_coordinated_topic",
    "stateless brokers": "e2e/test_stateless_brokers acknowledged_records_outlive",
    "coordinator failover": "chaos/test_frozen_coordinators a_coordinator_frozen",
    "retention": "e2e/test_retention retention_by_time",
    "DeleteRecords": "e2e/test_delete_records records_below_an_offset",
    "deletion": "e2e/test_delete_topic the_bucket_has_nothing",
    "conversion, compaction and the trash": "chaos/test_simulation the_rules_hold",
    "replication and WAL deletion under faults": "chaos/test_simulation every_schedule",
    "consumer groups": "e2e/test_consumer_groups a_group_shares",
    "share groups": "differential/test_group_protocols share_delivery",
    "transactions": "differential/test_transactions transaction_lifecycle",
    "quotas": "differential/test_quotas precedence_of_produce_quotas",
    "links": "e2e/links/test_documented_move the_page_moves",
    "read replicas": "e2e/read_replica/test_replica_cluster a_consumer_waits",
    "the metadata topic": "e2e/test_metadata_topic copy_cold_read",
    "scrub": "e2e/test_scrub_and_why a_segment_lost_in_the_store",
    "crashes": "chaos/test_crashes no_acknowledged_record",
    "lost disks": "chaos/test_lost_disks a_leader_with_an_empty_disk_resumes",
    "rebuilds": "e2e/test_lost_region the_page_recovers",
    "the data of every release": "stored/test_opening a_release_is_migrated_and_rebuilt",
    "the chart, security and the console": "e2e/test_helm_release main_job",
    "traces": "e2e/test_trace_edges a_copy_is_one_trace",
    "the plugin's copy and cold read": f"{PLUGIN}/test_copy_and_consume stock_clients_read",
    "the plugin's change of leader": f"{PLUGIN}/test_two_brokers a_partition_moves",
    "the plugin's deletion": f"{PLUGIN}/test_retention a_deleted_topic_leaves_nothing",
    "the shields of retention.bytes": f"{PLUGIN}/test_retention a_size_limit_counts",
    "the shield of a second copy": f"{PLUGIN}/test_retention records_stay_local",
    "the shield of producer snapshots": f"{PLUGIN}/test_transactions a_replica_that_starts_within",
    "the plugin's tests in Java": f"{PLUGIN}/test_java_tests the_tests_of_the_plugin",
}


@pytest.mark.parametrize("capability", CAPABILITIES)
def test_a_capability_has_a_test_that_is_not_wide(capability):
    module, name = CAPABILITIES[capability].split()
    body = ast.parse((ROOT / f"tests/{module}.py").read_text()).body
    [test] = [each for each in body if getattr(each, "name", "").startswith(f"test_{name}")]
    marks = [ast.unparse(each) for each in test.decorator_list]
    marks += [text for each in body if (text := ast.unparse(each)).startswith("pytestmark")]
    # A parametrized test may have wide cases.
    whole = " ".join(each for each in marks if "parametrize" not in each)
    assert "mark.wide" not in whole
    assert "mark.alone" not in whole
