# promtool test rules alerts.test.yml
# Each input is healthy for 40 minutes and faulty afterwards.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: up{job="nilas",instance="a"}
        values: 1+0x40 0+0x60
    alert_rule_test:
      - {alertname: NilasDown, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasDown", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_ready{job="nilas",instance="a"}
        values: 1+0x40 0+0x60
    alert_rule_test:
      - {alertname: NilasNotReady, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasNotReady", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_start_time_seconds{job="nilas",instance="a"}
        values: 1+0x20 2+0x19 3+1x60
    alert_rule_test:
      - {alertname: NilasRestarting, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasRestarting", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_requests_total{job="nilas",instance="a",status="5xx"}
        values: 0+1x40 60+20x60
      - series: nilas_requests_total{job="nilas",instance="a",status="2xx"}
        values: 0+1000x101
    alert_rule_test:
      - {alertname: NilasHighErrorRate, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasHighErrorRate", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_request_duration_seconds_bucket{job="nilas",instance="a",tier="metadata",le="0.001024"}
        values: 0+100x40 4050+50x60
      - series: nilas_request_duration_seconds_bucket{job="nilas",instance="a",tier="metadata",le="0.524288"}
        values: 0+100x101
      - series: nilas_request_duration_seconds_bucket{job="nilas",instance="a",tier="metadata",le="+Inf"}
        values: 0+100x101
    alert_rule_test:
      - {alertname: NilasSlowMetadataHits, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasSlowMetadataHits", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_sent_bytes_total{job="nilas",instance="a",tier="data"}
        values: 0+9e8x40 36e9+0x60
      - series: nilas_sent_bytes_total{job="nilas",instance="a",tier="origin"}
        values: 0+1e8x101
    alert_rule_test:
      - {alertname: NilasLowHitRatio, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasLowHitRatio", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_failures_total{job="nilas",instance="a",kind="overloaded"}
        values: 0+0x40 60+60x60
    alert_rule_test:
      - {alertname: NilasOverloaded, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasOverloaded", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_origin_breaker_open{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasOriginUnavailable, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasOriginUnavailable", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_disk_failing{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasDiskFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasDiskFailing", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_catalog_last_success_timestamp_seconds{job="nilas",instance="a"}
        values: 0+60x40 2400+0x60
      - series: nilas_catalog_failures_total{job="nilas",instance="a"}
        values: 0+1x101
    alert_rule_test:
      - {alertname: NilasCatalogFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasCatalogFailing", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_tables_unreadable{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasTablesFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasTablesFailing", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_table_parts_left_out{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasMetadataBudgetFull, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasMetadataBudgetFull", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_audit_lost_total{job="nilas",instance="a"}
        values: 0+0x40 60+60x60
    alert_rule_test:
      - {alertname: NilasAuditRecordsLost, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasAuditRecordsLost", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_telemetry_records_total{job="nilas",instance="a",sink="traces",outcome="failed"}
        values: 0+0x40 60+60x60
    alert_rule_test:
      - {alertname: NilasTelemetryLost, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasTelemetryLost", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_admin_throttled_total{job="nilas",instance="a"}
        values: 0+0x40 60+60x60
    alert_rule_test:
      - {alertname: NilasAdminPortFlooded, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasAdminPortFlooded", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_config_last_reload_successful{job="nilas",instance="a"}
        values: 1+0x40 0+0x60
    alert_rule_test:
      - {alertname: NilasReloadRejected, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasReloadRejected", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_cluster_members{job="nilas",instance="a",state="dead"}
        values: 0+0x40 1+0x60
      - series: nilas_cluster_members{job="nilas",instance="a",state="active"}
        values: 2+0x101
    alert_rule_test:
      - {alertname: NilasMemberDead, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasMemberDead", alertstate="firing", job="nilas"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_cluster_lagging_members{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasMemberLagging, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasMemberLagging", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_cluster_caught_up{job="nilas",instance="a"}
        values: 1+0x40 0+0x60
    alert_rule_test:
      - {alertname: NilasMemberLagging, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasMemberLagging", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_cluster_unacknowledged_invalidations_total{job="nilas",instance="a"}
        values: 0+0x37 5+0x2 60+60x60
    alert_rule_test:
      - {alertname: NilasMemberLagging, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasMemberLagging", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_cluster_gaps_total{job="nilas",instance="a"}
        values: 0+0x90 1+0x10
    alert_rule_test:
      - {alertname: NilasInvalidationGaps, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasInvalidationGaps", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_peer_refusals_total{job="nilas",instance="a",reason="secret"}
        values: 0+0x35 5+0x4 60+60x60
    alert_rule_test:
      - {alertname: NilasPeerRefused, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasPeerRefused", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_peer_requests_total{job="nilas",instance="a",outcome="timeout"}
        values: 0+1x40 140+100x60
      - series: nilas_peer_requests_total{job="nilas",instance="a",outcome="miss"}
        values: 0+1000x101
    alert_rule_test:
      - {alertname: NilasPeerRequestsFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasPeerRequestsFailing", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  # A drained member, and one that serves from its peers, are healthy throughout.
  - interval: 1m
    input_series:
      - series: nilas_ready{job="nilas",instance="a"}
        values: 0+0x100
      - series: nilas_cluster_members{job="nilas",instance="a",state="draining"}
        values: 1+0x100
    alert_rule_test:
      - {alertname: NilasNotReady, eval_time: 95m, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: nilas_sent_bytes_total{job="nilas",instance="a",tier="data"}
        values: 0+1e8x100
      - series: nilas_sent_bytes_total{job="nilas",instance="a",tier="peer"}
        values: 0+9e8x100
    alert_rule_test:
      - {alertname: NilasLowHitRatio, eval_time: 95m, exp_alerts: []}
  - interval: 1m
    input_series:
      - series: nilas_write_back_dirty_age_seconds{job="nilas",instance="a"}
        values: 5+0x40 60+60x60
    alert_rule_test:
      - {alertname: NilasWriteBackBacklogOld, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWriteBackBacklogOld", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_stuck_keys{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasWriteBackKeysStuck, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWriteBackKeysStuck", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_store_room_bytes{job="nilas",instance="a"}
        values: 400+0x40 50+0x60
      - series: nilas_write_back_store_bytes{job="nilas",instance="a"}
        values: 1000+0x101
    alert_rule_test:
      - {alertname: NilasWriteBackStoreFull, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWriteBackStoreFull", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_unavailable_partitions{job="nilas",instance="a"}
        values: 0+0x38 16 0 16+0x60
    alert_rule_test:
      - {alertname: NilasWriteBackPartitionsUnavailable, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWriteBackPartitionsUnavailable", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_store_failed{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasWriteBackStoreFailed, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWriteBackStoreFailed", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_halted{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasWriteBackHalted, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWriteBackHalted", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_named_logs{job="nilas",instance="a",state="ok"}
        values: 2+0x40 1+0x60
      - series: nilas_write_back_named_logs{job="nilas",instance="a",state="waiting"}
        values: 0+0x38 1 0 0+0x60
      - series: nilas_write_back_named_logs{job="nilas",instance="a",state="unavailable"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasNamedLogUnavailable, eval_time: 40m, exp_alerts: []}
      - {alertname: NilasNamedLogDegraded, eval_time: 95m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasNamedLogUnavailable", alertstate="firing", job="nilas"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_named_logs{job="nilas",instance="a",state="degraded"}
        values: 0+0x35 1+0x65
    alert_rule_test:
      - {alertname: NilasNamedLogDegraded, eval_time: 40m, exp_alerts: []}
      - {alertname: NilasNamedLogUnavailable, eval_time: 95m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasNamedLogDegraded", alertstate="firing", job="nilas"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_wal_stopped{job="nilas",instance="a",stream="orders"}
        values: 0+0x40 1+0x60
      - series: nilas_wal_streaming{job="nilas",instance="a",stream="orders"}
        values: 1+0x40 0+0x60
    alert_rule_test:
      - {alertname: NilasWalStreamStopped, eval_time: 40m, exp_alerts: []}
      - {alertname: NilasWalNotStreaming, eval_time: 95m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWalStreamStopped", alertstate="firing", stream="orders"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    # A standby that takes over is healthy, and another stream does not hide the fault.
    input_series:
      - series: nilas_wal_streaming{job="nilas",instance="a",stream="orders"}
        values: 1+0x20 0+0x80
      - series: nilas_wal_streaming{job="nilas",instance="b",stream="orders"}
        values: 0+0x20 1+0x19 0+0x60
      - series: nilas_wal_streaming{job="nilas",instance="a",stream="other"}
        values: 1+0x101
      - series: nilas_wal_stopped{job="nilas",instance="a",stream="orders"}
        values: 0+0x101
    alert_rule_test:
      - {alertname: NilasWalNotStreaming, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWalNotStreaming", alertstate="firing", stream="orders"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_wal_upload_failing{job="nilas",instance="a",stream="orders"}
        values: 0+0x38 1+0x62
    alert_rule_test:
      - {alertname: NilasWalUploadsFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWalUploadsFailing", alertstate="firing", stream="orders"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    # A standby has no log.
    input_series:
      - series: nilas_wal_log_bytes{job="nilas",instance="a",stream="orders"}
        values: 50+0x40 90+0x60
      - series: nilas_wal_log_max_bytes{job="nilas",instance="a",stream="orders"}
        values: 100+0x101
      - series: nilas_wal_log_bytes{job="nilas",instance="b",stream="orders"}
        values: 0+0x101
      - series: nilas_wal_log_max_bytes{job="nilas",instance="b",stream="orders"}
        values: 0+0x101
    alert_rule_test:
      - {alertname: NilasWalLogNearlyFull, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWalLogNearlyFull", alertstate="firing", stream="orders"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_wal_lag_bytes{job="nilas",instance="a",stream="orders"}
        values: 1000000+0x40 300000000+0x60
    alert_rule_test:
      - {alertname: NilasWalLagging, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWalLagging", alertstate="firing", stream="orders"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_block_damaged_reads_total{job="nilas",instance="a"}
        values: 0+0x90 1+0x10
    alert_rule_test:
      - {alertname: NilasBlockDataDamaged, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasBlockDataDamaged", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    # The first write to an idle device is healthy.
    input_series:
      - series: nilas_block_dirty_bytes{job="nilas",instance="a"}
        values: 4096+0x101
      - series: nilas_block_checkpoints_total{job="nilas",instance="a"}
        values: 0+12x40 480+0x60
      - series: nilas_block_dirty_bytes{job="nilas",instance="b"}
        values: 0+0x39 4096 0+0x60
      - series: nilas_block_checkpoints_total{job="nilas",instance="b"}
        values: 7+0x40 8+0x60
    alert_rule_test:
      - {alertname: NilasBlockCheckpointsStalled, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasBlockCheckpointsStalled", alertstate="firing", job="nilas"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_block_origin_failures_total{job="nilas",instance="a"}
        values: 0+0x20 3+0x19 4+1x60
    alert_rule_test:
      - {alertname: NilasBlockOriginFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasBlockOriginFailing", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_block_write_waits_total{job="nilas",instance="a"}
        values: 0+0x20 50+0x19 60+10x60
    alert_rule_test:
      - {alertname: NilasBlockWritesWaiting, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasBlockWritesWaiting", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_write_back_named_logs{job="nilas",instance="a",state="ok"}
        values: 1+0x101
      - series: nilas_write_back_sync_seconds_bucket{job="nilas",instance="a",le="0.01"}
        values: 0+100x40 4050+50x60
      - series: nilas_write_back_sync_seconds_bucket{job="nilas",instance="a",le="1"}
        values: 0+100x101
      - series: nilas_write_back_sync_seconds_bucket{job="nilas",instance="a",le="+Inf"}
        values: 0+100x101
    alert_rule_test:
      - {alertname: NilasNamedLogSyncsSlow, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasNamedLogSyncsSlow", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_wal_following_standby{job="nilas",instance="a",stream="orders"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasWalFollowingStandby, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWalFollowingStandby", alertstate="firing", stream="orders"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_platform_postgres_up{job="nilas",instance="a"}
        values: 1+0x40 0+0x60
    alert_rule_test:
      - {alertname: NilasWorkersWithoutPostgres, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasWorkersWithoutPostgres", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_platform_oldest_waiting_job_seconds{job="nilas",instance="a"}
        values: 5+0x40 60+60x60
    alert_rule_test:
      - {alertname: NilasJobsWaiting, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasJobsWaiting", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_platform_stopped_subscriptions{job="nilas",instance="a"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasSubscriptionStopped, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasSubscriptionStopped", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_platform_runs_total{job="nilas",instance="a",outcome="failed"}
        values: 0+0x40 1+0x60
    alert_rule_test:
      - {alertname: NilasJobsFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasJobsFailing", alertstate="firing", instance="a"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_platform_container_starts_total{job="nilas",instance="a",container="old",outcome="failed"}
        values: 3+0x90 4+0x10
      - series: nilas_platform_container_starts_total{job="nilas",instance="a",container="new",outcome="failed"}
        values: _x90 1+0x10
    alert_rule_test:
      - {alertname: NilasContainerStartsFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasContainerStartsFailing", alertstate="firing"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 2}]
  - interval: 1m
    input_series:
      - series: nilas_platform_database_starts_total{job="nilas",instance="a",database="old",outcome="failed"}
        values: 3+0x90 4+0x10
      - series: nilas_platform_database_starts_total{job="nilas",instance="a",database="new",outcome="failed"}
        values: _x90 1+0x10
    alert_rule_test:
      - {alertname: NilasDatabaseStartsFailing, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasDatabaseStartsFailing", alertstate="firing"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 2}]
  - interval: 1m
    input_series:
      - series: nilas_platform_maintenance_overdue_seconds{job="nilas",instance="a"}
        values: 0+0x20 0+60x80
    alert_rule_test:
      - {alertname: NilasMaintenanceOverdue, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasMaintenanceOverdue", alertstate="firing"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  - interval: 1m
    input_series:
      - series: nilas_platform_database_backup_overdue_seconds{job="nilas",instance="a",database="app"}
        values: 0+0x20 0+60x80
    alert_rule_test:
      - {alertname: NilasDatabaseBackupOverdue, eval_time: 40m, exp_alerts: []}
    promql_expr_test:
      - expr: count(ALERTS{alertname="NilasDatabaseBackupOverdue", alertstate="firing", database="app"})
        eval_time: 95m
        exp_samples: [{labels: "{}", value: 1}]
  # Only the first two tables lose. The others are warmed for three hours, read once, or fetched by one member for another.
  - interval: 5m
    input_series:
      - series: nilas_table_origin_bytes_total{job="nilas",instance="a",table="lookups"}
        values: 0+1e9x100
      - series: nilas_table_warming_bytes_total{job="nilas",instance="a",table="lookups"}
        values: 0+0x100
      - series: nilas_table_served_bytes_total{job="nilas",instance="a",table="lookups"}
        values: 0+1e6x100
      - series: nilas_table_origin_bytes_total{job="nilas",instance="a",table="unread"}
        values: 0+1e9x100
      - series: nilas_table_warming_bytes_total{job="nilas",instance="a",table="unread"}
        values: 0+1e9x100
      - series: nilas_table_served_bytes_total{job="nilas",instance="a",table="unread"}
        values: 0+0x100
      - series: nilas_table_origin_bytes_total{job="nilas",instance="a",table="warmed"}
        values: 0+1e9x36 36e9+0x63
      - series: nilas_table_warming_bytes_total{job="nilas",instance="a",table="warmed"}
        values: 0+1e9x36 36e9+0x63
      - series: nilas_table_served_bytes_total{job="nilas",instance="a",table="warmed"}
        values: 0+0x100
      - series: nilas_table_origin_bytes_total{job="nilas",instance="a",table="once"}
        values: 0+1e10x4 4e10+0x95
      - series: nilas_table_warming_bytes_total{job="nilas",instance="a",table="once"}
        values: 0+0x100
      - series: nilas_table_served_bytes_total{job="nilas",instance="a",table="once"}
        values: 0+1e9x4 4e9+0x95
      - series: nilas_table_origin_bytes_total{job="nilas",instance="a",table="shared"}
        values: 0+1e9x100
      - series: nilas_table_warming_bytes_total{job="nilas",instance="a",table="shared"}
        values: 0+0x100
      - series: nilas_table_served_bytes_total{job="nilas",instance="a",table="shared"}
        values: 0+0x100
      - series: nilas_table_origin_bytes_total{job="nilas",instance="b",table="shared"}
        values: 0+0x100
      - series: nilas_table_warming_bytes_total{job="nilas",instance="b",table="shared"}
        values: 0+0x100
      - series: nilas_table_served_bytes_total{job="nilas",instance="b",table="shared"}
        values: 0+1e9x100
    promql_expr_test:
      - expr: count by (table) (count_over_time(ALERTS{alertname="NilasTableOverfetched", alertstate="firing"}[8h]))
        eval_time: 8h
        exp_samples: [{labels: '{table="lookups"}', value: 1}]
      - expr: count by (table) (count_over_time(ALERTS{alertname="NilasTableLoses", alertstate="firing"}[8h]))
        eval_time: 8h
        exp_samples: [{labels: '{table="lookups"}', value: 1}, {labels: '{table="unread"}', value: 1}]
