# Alerting rules. `make docs` writes each description and runbook_url from docs/operate/monitoring.md, "Alerts".
# Set Prometheus's external label aquifer_source_url to where you browse the source, ending in a slash, for absolute links.
groups:
  - name: aquifer
    rules:
      - alert: AquiferSilent
        expr: absent(aquifer_process_up_ratio)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no Aquifer service reports metrics, so no other alert can fire"
          description: "No service reports metrics. Check the collector, Prometheus's scrape of it, and whether the services are running."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferServiceSilent
        expr: >-
          (count by (service_name) (last_over_time(aquifer_process_up_ratio[1d]))
          unless count by (service_name) (aquifer_process_up_ratio))
          * scalar(count(aquifer_process_up_ratio)) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "every instance of {{ $labels.service_name }} has stopped reporting metrics"
          description: "Every instance of a service, broker, console or plugin has stopped reporting. Start it, or restore its route to the collector. If you removed it on purpose, the alert clears in a day."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferDependencyDown
        expr: min by (service_name, service_instance_id, aquifer_probe) (aquifer_probe_up_ratio) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service_name }} cannot reach its {{ $labels.aquifer_probe }}"
          description: "A service cannot reach the store or PostgreSQL. Restore the connection. Nothing needs a restart."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferTasksFailing
        expr: >-
          sum by (aquifer_task) (aquifer_task_failing) > 0
          or max by (aquifer_kafka_cluster, aquifer_task) (aquifer_kafka_tasks_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks of kind {{ $labels.aquifer_task }} are failing"
          description: "Copies, deletions or other tiering tasks keep failing. `aquifer status` and `aquifer why TOPIC` name the partition and the error."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferCopyLagOld
        expr: >-
          max by (aquifer_topic) (aquifer_remote_copy_lag_age_milliseconds) > 3600000
          or max by (aquifer_kafka_cluster, aquifer_topic) (aquifer_kafka_copy_lag_age_milliseconds) > 3600000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a rolled segment of {{ $labels.aquifer_topic }} has been waiting to be copied for over an hour"
          description: "A closed segment has waited an hour to be copied. Run `aquifer why TOPIC`. Usually the store is down or throttling, or producers write faster than segments are copied."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferLoopFailing
        # Some loops run once a day, so age alone says nothing.
        expr: >-
          max by (service_name, service_instance_id, aquifer_loop) (aquifer_loop_seconds_since_success) > 900
          and on (service_name, service_instance_id, aquifer_loop)
          (sum by (service_name, service_instance_id, aquifer_loop) (increase(aquifer_loop_failures_total[15m])) > 0)
        labels: {severity: warning}
        annotations:
          summary: "the loop {{ $labels.aquifer_loop }} of {{ $labels.service_name }} keeps failing"
          description: "A background job keeps failing. The process's `loop_failed` log line names the cause. If the job is `rollback detection`, the database may need a rebuild (docs/operate/recovery.md)."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferStoreRefuses
        expr: min by (service_instance_id, aquifer_operation) (aquifer_object_store_limit) < 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the object store refuses every {{ $labels.aquifer_operation }}"
          description: "The store refuses every request of one kind. Check the store's credentials, quota and capacity; run `aquifer store check`."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferInternalErrors
        # The first error creates the series at 1, which increase() does not see.
        expr: >-
          sum by (service_name, rpc_method)
          (increase(aquifer_rpc_server_duration_seconds_count{aquifer_rpc_code=~"INTERNAL|DATA_LOSS"}[10m])) > 0
          or sum by (service_name, rpc_method)
          (aquifer_rpc_server_duration_seconds_count{aquifer_rpc_code=~"INTERNAL|DATA_LOSS"}
          unless aquifer_rpc_server_duration_seconds_count offset 10m) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service_name }} failed in {{ $labels.rpc_method }}, or found corrupt data"
          description: "A service failed unexpectedly, or found corrupt data. The process's log has the error and trace id. For corrupt data, run `aquifer scrub TOPIC`."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferCertificatesRefused
        expr: >-
          sum by (service_name, service_instance_id)
          (increase(aquifer_tls_reads_total{aquifer_outcome="refused"}[10m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service_name }} rejected its new TLS files and is using the previous ones"
          description: "New TLS files are unusable. The log line `tls_files_refused` names the file. Install a matching certificate, key and CA."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferProviderUnreachable
        expr: >-
          sum by (service_instance_id)
          (increase(aquifer_oauth_key_reads_total{aquifer_outcome="failed"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service_instance_id }} cannot read the identity provider's keys, so tokens with a new key will not work"
          description: "A broker cannot fetch OAuth signing keys. Restore its connection to the identity provider (docs/secure/kafka-security.md#sign-in-with-oauth) before the keys rotate. `aquifer status` gives the cause."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferDatabaseConnectionsExhausted
        expr: sum by (service_instance_id) (increase(db_client_connection_timeouts_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "metadata timed out waiting for connections to PostgreSQL"
          description: "The metadata service has no free database connection. Raise `AQUIFER_METADATA_DATABASE__POOL_SIZE`, or find what slows PostgreSQL."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferColdReadsHeldUp
        expr: max by (service_instance_id) (aquifer_broker_remote_reads_limit) <= 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "a broker is short of CPU and has throttled cold reads for 15 minutes"
          description: "A broker lacks CPU, and slows reads from the bucket. Add CPU, move consumers, or raise `aquifer.remote.fetch.max.loop.delay.ms`."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferWalUploadsFailing
        expr: sum by (service_instance_id) (rate(aquifer_diskless_puts_total{aquifer_outcome!="ok"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service_instance_id }} fails to upload WAL files"
          description: "Diskless writes fail, and producers retry. Check storage and the store. The broker's `wal_put_failed` log line names the cause."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferWalReadsFailing
        expr: sum by (aquifer_outcome) (rate(aquifer_diskless_read_errors_total[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "diskless records cannot be read ({{ $labels.aquifer_outcome }})"
          description: "Diskless records cannot be read. The log line `wal_read_failed` names the file. If the store is available, run `aquifer scrub TOPIC`."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferWalFilesOld
        expr: max(aquifer_wal_oldest_age_seconds) > 14400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a WAL file is more than four hours old"
          description: "A WAL file is over four hours old. Run `aquifer wal` to see why it is kept (docs/operate/operations.md#wal-files)."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferWalFilesUnreadable
        expr: max(aquifer_wal_unreadable_files) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} WAL files have an unreadable footer"
          description: "A WAL file is damaged. The manager's `wal_file_unreadable` log line names it. Restore it, or delete it once all records written at that time are tiered."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferFinding
        expr: max by (aquifer_finding_code) (aquifer_health_findings{aquifer_finding_severity="error"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "aquifer status fails with {{ $value }} findings of the kind {{ $labels.aquifer_finding_code }}"
          description: "`aquifer status` reports an error. Run it, and look up the finding (docs/operate/failures.md#symptoms-and-findings)."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferRedundancyLost
        expr: max by (aquifer_finding_code) (aquifer_health_findings{aquifer_finding_code=~"peer_unreachable|coordinator_impaired",aquifer_finding_severity="warning"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a replica is down or cannot be reached: {{ $labels.aquifer_finding_code }}"
          description: "A coordinator is down, or callers cannot reach a replica. `aquifer status` names them."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferBottleneck
        expr: max by (aquifer_finding_code) (aquifer_health_findings{aquifer_finding_code="bottleneck"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the cluster is overloaded, and clients wait"
          description: "One stage limits the cluster, so clients wait. `aquifer status` names the stage, and says what helps."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferLinkBehind
        expr: max by (aquifer_finding_code) (aquifer_health_findings{aquifer_finding_code=~"link_behind|link_too_late"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a link does not keep up with its source: {{ $labels.aquifer_finding_code }}"
          description: "A link does not keep up with its source. Run `aquifer link status`. Raise the link's `--rate`, or the source's retention."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferShardsUnserved
        expr: max(aquifer_cluster_shards_unserved) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no batch coordinator serves {{ $value }} shards in full"
          description: "A shard's partitions take no records, or some cannot be read. `aquifer status` says whether the coordinator (docs/operate/failures.md#the-batch-coordinator) is down, or why it cannot serve."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferJournalNotMirrored
        expr: max(aquifer_coordinator_unmirrored_age_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the offsets of the last {{ $value }} seconds are only in PostgreSQL"
          description: "The coordinator cannot write to the bucket. Check storage and the store. Meanwhile coordinated topics are not tiered. Unless the database is protected, they also acknowledge no writes."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferCoordinatorNearlyFull
        # Three quarters of the limits at which batches are refused.
        expr: >-
          max(aquifer_coordinator_backlog_bytes) > 48 * 2^20
          or max(aquifer_coordinator_remembered_results_bytes) > 192 * 2^20
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a batch coordinator is close to refusing batches"
          description: "The coordinator will soon refuse batches. If `aquifer.coordinator.backlog` is high, its checkpoints (docs/glossary.md#diskless-topics) fail or are slow; read its log. Otherwise it remembers too many batches, so lower `AQUIFER_METADATA_CLUSTER__WAL_EPOCH_MS`."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferCoordinatorBusy
        expr: >-
          sum by (service_instance_id) (aquifer_coordinator_shard_load) > 0.7
          and count by (service_instance_id) (aquifer_coordinator_shard_load) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the batch coordinator {{ $labels.service_instance_id }} uses {{ $value | humanizePercentage }} of its core"
          description: "A coordinator with several shards (docs/internals/coordinator.md#shards) is running out of CPU. Add a coordinator."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferShardBusy
        expr: max by (aquifer_coordinator_shard, service_instance_id) (aquifer_coordinator_shard_load) > 0.7
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "shard {{ $labels.aquifer_coordinator_shard }} uses {{ $value | humanizePercentage }} of the core of its owner {{ $labels.service_instance_id }}"
          description: "One shard nearly fills a core, so another coordinator alone does not help. Send larger batches, or add partitions as `aquifer status` says."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferPartitionsOffline
        expr: max(aquifer_cluster_partitions_offline) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader"
          description: "Partitions have no leader. Start the brokers that `aquifer status` names; see offline partitions (docs/side/replication.md#offline-partitions)."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferTransactionsHanging
        expr: sum(aquifer_transactions_hanging) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} transactions have no coordinator and block read_committed consumers"
          description: "Transactions block `read_committed` consumers. Commit or abort (docs/use/transactions.md#hanging-transactions) those that `aquifer status` names."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferPartitionsUnderReplicated
        expr: max(aquifer_cluster_partitions_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have replicas that are not in sync"
          description: "Replicas are out of sync. Check the brokers that `aquifer status` names, their disks and any replication throttle."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferPartitionsUnderMinIsr
        expr: max(aquifer_replication_under_min_isr_partitions) > 0
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: "partitions are below min.insync.replicas and reject acks=all"
          description: "Partitions refuse `acks=all`. Bring back the replicas that `aquifer status` names."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferConsumerGroupLagging
        # A busy group's lag is large but rises and falls, and a group that is catching up needs no help.
        expr: >-
          sum by (aquifer_group, aquifer_topic) (aquifer_consumer_group_lag) > 1000
          unless sum by (aquifer_group, aquifer_topic) (aquifer_consumer_group_lag)
          < sum by (aquifer_group, aquifer_topic) (aquifer_consumer_group_lag offset 10m)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "consumer group {{ $labels.aquifer_group }} is {{ $value }} records behind in {{ $labels.aquifer_topic }} and is not catching up"
          description: "A group's lag has stayed above 1,000 for 15 minutes without falling. Run `aquifer groups describe GROUP`, and repair or add consumers before retention deletes the records. Delete an abandoned group with `kafka-consumer-groups.sh`. For `(other)` (docs/operate/monitoring.md#group-lag), run `aquifer groups list`."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
      - alert: AquiferShareGroupLagging
        expr: >-
          sum by (aquifer_group, aquifer_topic) (aquifer_share_group_lag) > 1000
          unless sum by (aquifer_group, aquifer_topic) (aquifer_share_group_lag)
          < sum by (aquifer_group, aquifer_topic) (aquifer_share_group_lag offset 10m)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "share group {{ $labels.aquifer_group }} is {{ $value }} records behind in {{ $labels.aquifer_topic }} and is not catching up"
          description: "A share group is falling behind. Describe it with `kafka-share-groups.sh`, and repair or add consumers before retention deletes the records."
          runbook_url: "{{ $externalLabels.aquifer_source_url }}docs/operate/monitoring.md#alerts"
