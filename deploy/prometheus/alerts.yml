# Alerting rules. Remedies: docs/operate/monitoring.md, "Alerts".
groups:
  - name: aquifer
    rules:
      - alert: AquiferSilent
        expr: absent(aquifer_probe_up_ratio)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no Aquifer service reports metrics, so no other alert can fire"
      - alert: AquiferServiceSilent
        expr: >-
          (count by (service_name) (last_over_time(aquifer_probe_up_ratio[1d]))
          unless count by (service_name) (aquifer_probe_up_ratio))
          * scalar(count(aquifer_probe_up_ratio)) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "every instance of {{ $labels.service_name }} has stopped reporting metrics"
      - alert: AquiferDependencyDown
        expr: min by (service_name, service_instance_id, aquifer_probe) (aquifer_probe_up_ratio) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service_name }} cannot reach its {{ $labels.aquifer_probe }}"
      - alert: AquiferTasksFailing
        expr: >-
          sum by (aquifer_task) (aquifer_task_failing) > 0
          or max by (aquifer_kafka_cluster, aquifer_task) (aquifer_kafka_tasks_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks of kind {{ $labels.aquifer_task }} are failing"
      - alert: AquiferCopyLagOld
        expr: >-
          max by (aquifer_topic) (aquifer_remote_copy_lag_age_milliseconds) > 3600000
          or max by (aquifer_kafka_cluster, aquifer_topic) (aquifer_kafka_copy_lag_age_milliseconds) > 3600000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a rolled segment of {{ $labels.aquifer_topic }} has been waiting to be copied for over an hour"
      - alert: AquiferLoopFailing
        # Some loops run once a day, so age alone says nothing.
        expr: >-
          max by (service_name, service_instance_id, aquifer_loop) (aquifer_loop_seconds_since_success) > 900
          and on (service_name, service_instance_id, aquifer_loop)
          (sum by (service_name, service_instance_id, aquifer_loop) (increase(aquifer_loop_failures_total[15m])) > 0)
        labels: {severity: warning}
        annotations:
          summary: "the loop {{ $labels.aquifer_loop }} of {{ $labels.service_name }} keeps failing"
      - alert: AquiferStoreRefuses
        expr: min by (service_instance_id, aquifer_operation) (aquifer_object_store_limit) < 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the object store refuses every {{ $labels.aquifer_operation }}"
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
      - alert: AquiferCertificatesRefused
        expr: >-
          sum by (service_name, service_instance_id)
          (increase(aquifer_tls_reads_total{aquifer_outcome="refused"}[10m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service_name }} rejected its new TLS files and is using the previous ones"
      - alert: AquiferProviderUnreachable
        expr: >-
          sum by (service_instance_id)
          (increase(aquifer_oauth_key_reads_total{aquifer_outcome="failed"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service_instance_id }} cannot read the identity provider's keys, so tokens with a new key will not work"
      - alert: AquiferDatabaseConnectionsExhausted
        expr: sum by (service_instance_id) (increase(db_client_connection_timeouts_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "metadata timed out waiting for connections to PostgreSQL"
      - alert: AquiferColdReadsHeldUp
        expr: max by (service_instance_id) (aquifer_broker_remote_reads_limit) <= 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "a broker is short of CPU and has throttled cold reads for 15 minutes"
      - alert: AquiferWalUploadsFailing
        expr: sum by (service_instance_id) (rate(aquifer_diskless_puts_total{aquifer_outcome!="ok"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service_instance_id }} fails to upload WAL files"
      - alert: AquiferWalReadsFailing
        expr: sum by (aquifer_outcome) (rate(aquifer_diskless_read_errors_total[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "diskless records cannot be read ({{ $labels.aquifer_outcome }})"
      - alert: AquiferWalFilesOld
        expr: max(aquifer_wal_oldest_age_seconds) > 14400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a WAL file is more than four hours old"
      - alert: AquiferWalFilesUnreadable
        expr: max(aquifer_wal_unreadable_files) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} WAL files have an unreadable footer"
      - alert: AquiferFinding
        expr: max by (aquifer_finding_code) (aquifer_health_findings{aquifer_finding_severity="error"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "aquifer status fails with {{ $value }} findings of the kind {{ $labels.aquifer_finding_code }}"
      - alert: AquiferShardsUnserved
        expr: max(aquifer_cluster_shards_unserved) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no batch coordinator serves {{ $value }} shards in full"
      - alert: AquiferJournalNotMirrored
        expr: max(aquifer_coordinator_unmirrored_age_seconds) > 60
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the offsets of the last {{ $value }} seconds are only in PostgreSQL"
      - alert: AquiferCoordinatorNearlyFull
        # Three quarters of the limits at which batches are refused.
        expr: >-
          max(aquifer_coordinator_backlog_bytes) > 48 * 2^20
          or max(aquifer_coordinator_remembered_results_bytes) > 192 * 2^20
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "a batch coordinator is close to refusing batches"
      - alert: AquiferPartitionsOffline
        expr: max(aquifer_cluster_partitions_offline) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader"
      - alert: AquiferTransactionsHanging
        expr: sum(aquifer_transactions_hanging) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} transactions have no coordinator and block read_committed consumers"
      - alert: AquiferPartitionsUnderReplicated
        expr: max(aquifer_cluster_partitions_under_replicated) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions have replicas that are not in sync"
      - alert: AquiferPartitionsUnderMinIsr
        expr: max(aquifer_replication_under_min_isr_partitions) > 0
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: "partitions are below min.insync.replicas and reject acks=all"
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
      - alert: AquiferShareGroupLagging
        expr: >-
          sum by (aquifer_group, aquifer_topic) (aquifer_share_group_lag) > 1000
          unless sum by (aquifer_group, aquifer_topic) (aquifer_share_group_lag)
          < sum by (aquifer_group, aquifer_topic) (aquifer_share_group_lag offset 10m)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "share group {{ $labels.aquifer_group }} is {{ $value }} records behind in {{ $labels.aquifer_topic }} and is not catching up"
