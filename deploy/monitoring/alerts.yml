# Prometheus alert rules for Nilas. The thresholds are starting points.
# Each description says what to do, and names the section of the manual if there is more to know.
# NilasDown assumes that the scrape job has "nilas" in its name.
groups:
  - name: nilas
    rules:
      - alert: NilasDown
        expr: up{job=~".*nilas.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The node cannot be scraped.
          description: Check the process, the network, and the admin token of the scrape job.
      - alert: NilasRestarting
        expr: changes(nilas_start_time_seconds[30m]) > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The node restarted more than twice in 30 minutes.
          description: Look for out-of-memory kills and failed liveness probes.
      - alert: NilasHighErrorRate
        expr: |
          sum by (job, instance) (rate(nilas_requests_total{status="5xx"}[5m]))
          / sum by (job, instance) (rate(nilas_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than 1% of requests fail with 5xx.
          description: >-
            nilas_failures_total gives the cause. See docs/TROUBLESHOOTING.md#client-errors.
      - alert: NilasSlowMetadataHits
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(nilas_request_duration_seconds_bucket{tier=~"metadata|mapping"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of cached metadata reads is above 100 ms.
          description: Check for CPU throttling, a saturated network or a slow cache device.
      - alert: NilasLowHitRatio
        expr: |
          sum by (job, instance) (rate(nilas_sent_bytes_total{tier=~"data|metadata|disk|peer"}[15m]))
          / (sum by (job, instance) (rate(nilas_sent_bytes_total[15m])) > 1e6) < 0.5
        for: 30m
        labels: {severity: info}
        annotations:
          summary: Less than half of the bytes served come from the cache.
          description: >-
            The working set may exceed cache.data_bytes and disk.data_bytes. For other causes, see
            docs/TROUBLESHOOTING.md#low-hit-ratio.
      - alert: NilasTableOverfetched
        # Summed over a cluster, because one member fetches what another serves. A first read ends before `for` does.
        expr: |
          sum by (job, table) (increase(nilas_table_origin_bytes_total[15m]))
          - sum by (job, table) (increase(nilas_table_warming_bytes_total[15m]))
          > 5 * sum by (job, table) (increase(nilas_table_served_bytes_total[15m])) + 16 * 1024 * 1024
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: Reads of {{ $labels.table }} keep fetching more than five times what clients take.
          description: >-
            If the reads repeat, raise cache.data_bytes or disk.data_bytes. If they do not, let the
            clients read this table from the origin. See
            docs/TROUBLESHOOTING.md#the-cache-loses-on-a-table.
      - alert: NilasTableLoses
        expr: |
          sum by (job, table) (increase(nilas_table_origin_bytes_total[1h]))
          > 1.5 * sum by (job, table) (increase(nilas_table_served_bytes_total[1h])) + 16 * 1024 * 1024
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: For six hours, the cache has fetched far more of {{ $labels.table }} than clients took.
          description: >-
            nilas status shows how much of it is warming. If most is, warm or prefetch less of the
            table. Otherwise enlarge the cache, or let the clients read the table from the origin.
            See docs/TROUBLESHOOTING.md#the-cache-loses-on-a-table.
      - alert: NilasNotReady
        # A drained member is not ready for cluster.warm_window.
        expr: nilas_ready == 0 unless on (job, instance) nilas_cluster_members{state="draining"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A node is running but does not serve requests reliably.
          description: >-
            /readyz gives the reason. If it says stalled, save the log and restart the node. See
            docs/TROUBLESHOOTING.md#stalled-shards.
      - alert: NilasOverloaded
        expr: rate(nilas_failures_total{kind="overloaded"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Requests are rejected with SlowDown.
          description: >-
            Compare nilas_used and nilas_used_bytes with their ceilings, and raise the limit that is
            reached.
      - alert: NilasOriginUnavailable
        expr: nilas_origin_breaker_open == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: An origin is failing; only cached immutable objects are served.
          description: >-
            Check the object store and the network. /readyz shows the last probe. See
            docs/TROUBLESHOOTING.md#origin-failures.
      - alert: NilasDiskFailing
        expr: nilas_disk_failing == 1 or nilas_journal_failed > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cache device is failing.
          description: >-
            Reads fall back to the origin. Check nilas_disk_faults_total and the kernel log, and see
            docs/TROUBLESHOOTING.md#disk-failures.
      - alert: NilasCatalogFailing
        expr: |
          time() - nilas_catalog_last_success_timestamp_seconds > 300
          and increase(nilas_catalog_failures_total[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A catalog has not answered for five minutes.
          description: New commits are not warmed. /admin/catalogs shows the last error.
      - alert: NilasTablesFailing
        expr: nilas_tables_unreadable > 0 or nilas_catalog_tables_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Some tables cannot be polled or read.
          description: >-
            nilas tables and the dashboard of the node list the tables with faults. See
            docs/CATALOGS.md#warming.
      - alert: NilasMetadataBudgetFull
        expr: nilas_table_parts_left_out > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Planning metadata does not fit into the cache.
          description: Raise cache.metadata_bytes or disk.metadata_bytes, or watch fewer tables.
      - alert: NilasAuditRecordsLost
        expr: sum by (job, instance) (increase(nilas_audit_lost_total[10m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Audit records are being lost.
          description: Check the space and speed of the file system of log.audit_file.
      - alert: NilasTelemetryLost
        expr: |
          sum by (job, instance, sink) (
            rate(nilas_telemetry_records_total{sink=~"access_log|traces", outcome!="delivered"}[5m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: Access log lines or spans are being lost.
          description: Check the log file or the collector, or lower the sample ratio.
      - alert: NilasAdminPortFlooded
        expr: sum by (job, instance) (rate(nilas_admin_throttled_total[5m])) > 0.1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: The admin port is over its CPU budget.
          description: >-
            Find the client that polls too often, or raise monitoring.admin_busy_cpu_percent.
      - alert: NilasReloadRejected
        expr: nilas_config_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node has rejected its configuration files, so a key rotation may not have happened.
          description: Read reload.error in /admin/stats, and fix it before the next restart.
      - alert: NilasMemberDead
        expr: max by (job) (nilas_cluster_members{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member of the cluster is dead or unreachable.
          description: >-
            nilas cluster status names it; restart it or restore the network. The others own its
            keys meanwhile. If it still serves clients, it misses the others' writes. The alert ends
            after an hour.
      - alert: NilasMemberLagging
        expr: |
          nilas_cluster_lagging_members > 0 or nilas_cluster_caught_up == 0
          or increase(nilas_cluster_unacknowledged_invalidations_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Invalidations do not reach every member in time, so overwritten objects may be served.
          description: >-
            nilas cluster status names the member. Check its load, its cluster.advertise, and the
            peer port in both directions, or raise cluster.peer_timeout.
      - alert: NilasInvalidationGaps
        expr: increase(nilas_cluster_gaps_total[15m]) > 0
        for: 1m
        labels: {severity: info}
        annotations:
          summary: The node missed invalidations and revalidates all its objects.
          description: >-
            Expect more HEAD requests at the origin. If it recurs, look for partitions, pauses and
            crashes.
      - alert: NilasPeerRefused
        expr: sum by (job, instance, reason) (rate(nilas_peer_refusals_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Peer connections are being refused.
          description: >-
            The log has the address of the other side, and both the log and nilas doctor say which
            setting to change. The reason "malformed" also counts other traffic to the peer port.
      - alert: NilasPeerRequestsFailing
        expr: |
          sum by (job, instance) (rate(nilas_peer_requests_total{outcome=~"busy|failed|unreachable|timeout|skipped"}[5m]))
          / sum by (job, instance) (rate(nilas_peer_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 5% of reads from peers fail and go to the origin.
          description: >-
            nilas cluster status names the member, and nilas_peer_requests_total the outcome. For
            "busy", raise the limits of that member. For "failed", check its access to the origin.
            Otherwise check the network.
      - alert: NilasWriteBackBacklogOld
        expr: nilas_write_back_dirty_age_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An acknowledged write has not reached the origin for more than 10 minutes.
          description: >-
            Check nilas write-back status for stuck keys and unresolved attempts. A key that is held
            until a given time needs nothing. Otherwise fix the origin, or slow the clients. Keep
            the stores until the backlog is gone.
      - alert: NilasWriteBackKeysStuck
        expr: nilas_write_back_stuck_keys > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Acknowledged writes cannot be uploaded to the origin.
          description: >-
            nilas write-back status gives each key and the reason. Uploads are retried, so remove
            the cause; discard loses the write. See docs/TROUBLESHOOTING.md#stuck-keys.
      - alert: NilasWriteBackStoreFull
        # New data may fill 45% of a store, so this fires when about four fifths of that are used.
        expr: nilas_write_back_store_room_bytes / nilas_write_back_store_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The write-back store has little room for new data, so writes will soon be relayed.
          description: >-
            The origin takes data more slowly than clients write it. Check the origin, or add nodes
            or larger stores.
      - alert: NilasWriteBackPartitionsUnavailable
        expr: nilas_write_back_unavailable_partitions > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Some write-back partitions have no working owner, so requests for their keys fail.
          description: >-
            Restart the missing nodes with their stores, and check the origin. Use accept-loss only
            if the stores are gone for good. See docs/TROUBLESHOOTING.md#unavailable-logs.
      - alert: NilasWriteBackStoreFailed
        expr: nilas_write_back_store_failed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The write-back store of the node has failed and accepts no writes.
          description: >-
            Check the disk and the kernel log. Keep the store until nilas write-back status shows
            complete redundancy. See docs/TROUBLESHOOTING.md#a-failed-store.
      - alert: NilasWriteBackHalted
        expr: nilas_write_back_halted == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Write-back has stopped, because its layout object is unreadable, missing or older than before.
          description: >-
            nilas write-back status gives the cause. Check the origin and the object that
            write_back.layout names. Restart no node, and keep all stores. See
            docs/TROUBLESHOOTING.md#a-halted-layout.
      - alert: NilasNamedLogUnavailable
        expr: max by (job) (nilas_write_back_named_logs{state=~"waiting|unavailable"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The log of a WAL stream or a block device has no working owner, so its commits or flushes wait or fail.
          description: >-
            nilas write-back status names it. Restart the missing nodes with their stores. Use
            accept-loss only if the stores are gone for good. See
            docs/TROUBLESHOOTING.md#unavailable-logs.
      - alert: NilasNamedLogDegraded
        expr: max by (job) (nilas_write_back_named_logs{state="degraded"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The log of a WAL stream or a block device lacks a replica.
          description: >-
            nilas write-back status names it. Restart the missing node or add one, and take no other
            node down meanwhile.
      - alert: NilasNamedLogSyncsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(nilas_write_back_sync_seconds_bucket[5m]))) > 0.1
          and on (job, instance) nilas_write_back_named_logs > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of syncs in the store is above 100 ms, which delays commits and writes to block devices.
          description: Check the disk of write_back.path, and what else uses it.
      - alert: NilasWalStreamStopped
        expr: nilas_wal_stopped == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: WAL stream {{ $labels.stream }} has stopped and needs an operator. If it is the synchronous standby, every commit waits.
          description: >-
            nilas wal status gives the cause and the remedy. See
            docs/TROUBLESHOOTING.md#wal-streams.
      - alert: NilasWalNotStreaming
        # Only one of the nodes that have a stream receives it. Streams of one job need different names.
        expr: |
          max by (job, stream) (nilas_wal_streaming) == 0
          unless on (job, stream) nilas_wal_stopped == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node receives WAL stream {{ $labels.stream }}. If it is the synchronous standby, every commit waits.
          description: >-
            nilas wal status shows whether it cannot connect, waits for its log, or has a full log.
            See docs/TROUBLESHOOTING.md#wal-streams.
      - alert: NilasWalFollowingStandby
        expr: nilas_wal_following_standby == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: WAL stream {{ $labels.stream }} receives from a standby. If the primary names it as its synchronous standby, every commit waits.
          description: >-
            List all servers in the stream's connection string, or set target_session_attrs=any if
            this is intended.
      - alert: NilasWalUploadsFailing
        expr: nilas_wal_upload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The WAL of stream {{ $labels.stream }} does not reach the bucket.
          description: >-
            Commits continue until the log is full. nilas wal status has the origin's error; fix the
            origin, the permissions or the KMS key. Keep the store, which has the only copy outside
            Postgres.
      - alert: NilasWalLogNearlyFull
        # An upload begins when the log is half full.
        expr: nilas_wal_log_bytes / nilas_wal_log_max_bytes > 0.75
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The log of WAL stream {{ $labels.stream }} is nearly full. Commits wait once it is full.
          description: >-
            Uploads fail or are slower than Postgres writes. Check the origin, and nilas wal status.
      - alert: NilasWalLagging
        expr: nilas_wal_lag_bytes > 256 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: WAL stream {{ $labels.stream }} is more than 256 MiB behind Postgres.
          description: >-
            The archive gets a gap if the lag exceeds max_slot_wal_keep_size, so raise that before
            Postgres removes WAL. Then check the network, the store's disk and the origin.
      - alert: NilasBlockDataDamaged
        expr: increase(nilas_block_damaged_reads_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Reads of a block device fail, because a pack in the bucket is missing or corrupt.
          description: >-
            The node's log names the pack. Restore that object before the guest writes near it, and
            check the bucket's lifecycle rules. See docs/BLOCK.md#damage.
      - alert: NilasBlockCheckpointsStalled
        expr: nilas_block_dirty_bytes > 0 and increase(nilas_block_checkpoints_total[5m]) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Writes to block devices do not reach the bucket. They block once the memory or the log is full.
          description: >-
            Fix the origin, whose error is in the node's log. Keep the store, which has the only
            copy. Do not restart the node, because a device cannot be opened without the origin.
      - alert: NilasBlockOriginFailing
        expr: increase(nilas_block_origin_failures_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Checkpoints or garbage collection of a block device keep failing.
          description: >-
            The node's log names the device and the request. If a PUT or GET fails, writes will
            block. Fix the origin, and do not restart the node, because a device cannot be opened
            without the origin. If LIST or DELETE fails, garbage stays; grant that permission.
      - alert: NilasBlockWritesWaiting
        expr: rate(nilas_block_write_waits_total[5m]) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: Clients write to block devices faster than the node uploads.
          description: >-
            Nothing is at risk. For bursts, raise block.dirty_bytes or use a larger store. Otherwise
            the bandwidth to the origin is the limit.
      - alert: NilasWorkersWithoutPostgres
        expr: nilas_platform_postgres_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The platform cannot use Postgres, so no worker runs and events are refused.
          description: >-
            The platform's log has the cause. Check the server and platform.postgres. Accepted jobs
            are safe, but senders must repeat the refused events.
      - alert: NilasJobsWaiting
        expr: nilas_platform_oldest_waiting_job_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job has been due for more than 15 minutes.
          description: >-
            This is expected during a backfill. Otherwise find the job with nilas runs, and raise
            its deployment's concurrency or platform.runs_max, or add a platform.
      - alert: NilasSubscriptionStopped
        expr: nilas_platform_stopped_subscriptions > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A worker is stopped, may have lost events, or has missing or stale intervals.
          description: >-
            Find the cause with nilas deployments. See
            docs/workers/subscriptions.md#stopped-subscriptions.
      - alert: NilasJobsFailing
        expr: increase(nilas_platform_runs_total{outcome="failed"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A job has failed and is not retried.
          description: >-
            Find it with nilas runs, read nilas logs, fix the worker, and use nilas retry. A
            sequential schedule waits until then.
      - alert: NilasContainerStartsFailing
        # The second part covers a failure before the first scrape, which is no increase.
        expr: |
          increase(nilas_platform_container_starts_total{outcome="failed"}[15m]) > 0
          or (nilas_platform_container_starts_total{outcome="failed"} > 0
              unless last_over_time(nilas_platform_container_starts_total{outcome="failed"}[1d] offset 15m))
        labels: {severity: warning}
        annotations:
          summary: Container {{ $labels.container }} has failed to start.
          description: >-
            nilas deployments and nilas logs give the cause. Fix it and deploy, or use nilas
            rollback.
      - alert: NilasDatabaseStartsFailing
        expr: |
          increase(nilas_platform_database_starts_total{outcome="failed"}[15m]) > 0
          or (nilas_platform_database_starts_total{outcome="failed"} > 0
              unless last_over_time(nilas_platform_database_starts_total{outcome="failed"}[1d] offset 15m))
        labels: {severity: critical}
        annotations:
          summary: Database {{ $labels.database }} has failed to start.
          description: >-
            nilas db list and nilas logs give the cause. If its directory is lost, use nilas db
            recover.
      - alert: NilasMaintenanceOverdue
        expr: nilas_platform_maintenance_overdue_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: The maintenance of a table is overdue, so the table grows and gets slower.
          description: >-
            nilas tables names the table and what holds it up. See docs/MAINTENANCE.md#status.
      - alert: NilasDatabaseBackupOverdue
        # A database is not woken for a backup, so the age of its last one alone means nothing.
        expr: nilas_platform_database_backup_overdue_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: The daily backup of database {{ $labels.database }} is overdue, so a recovery has more WAL to replay.
          description: >-
            Run nilas db backup, which gives the cause if it fails. No WAL is pruned until a backup
            succeeds.
