# Prometheus rules for what only Ringbolt has. Keep etcd's own alerts beside them.
groups:
  - name: ringbolt
    rules:
      - alert: RingboltCopiesAStore
        expr: etcd_server_snapshot_apply_in_progress_total > 0 and on (job, instance) ringbolt_version
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been copying a store for 15 minutes."
          description: It serves no clients meanwhile. Its log shows the progress; see docs/clusters.md.
      - alert: RingboltRepairedItself
        expr: ringbolt_recent_repairs > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has replaced a damaged store."
          description: Its log names the damage. Check its disk and its memory.
      - alert: RingboltMemberIsLost
        expr: ringbolt_lost > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has lost its data, and does not vote."
          description: It waits for a quorum of the other members. See docs/clusters.md.
      - alert: RingboltMembersDisagree
        expr: ringbolt_forked_members + ringbolt_audit_differs + ringbolt_suspect > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found that members have different data."
          description: Its log says who differs, and what to do. See docs/divergence.md.
      - alert: RingboltDataIsSetAside
        expr: ringbolt_set_aside_folders > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has set data aside, which may have writes that the cluster lacks."
          description: Its log names the folder. Compare it with `ringbolt utl diff`, then remove it. See docs/divergence.md.
      - alert: RingboltAuditDoesNotFinish
        # An audit takes longer with a larger store, and with a longer --audit-interval.
        expr: time() - ringbolt_audit_last_agreed_timestamp_seconds > 3600 and ringbolt_audit_enabled > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not agreed with a quorum in a whole audit for an hour or more."
          description: Check that a quorum runs, and that no member has --audit-interval=0. See docs/divergence.md.
      - alert: RingboltMemberIsUnverified
        expr: ringbolt_unverified_members > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not count a member that does not answer at its peer URL."
          description: It is a clone, has moved, or is behind a firewall. See docs/divergence.md.
      - alert: RingboltCoreStoodStill
        expr: increase(ringbolt_core_stalls_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A core of {{ $labels.instance }} stood still while work waited."
          description: Its log says whether the core slept, computed or waited for the disk. See docs/operations.md.
      - alert: RingboltRefusesCalls
        expr: rate(ringbolt_resource_refusals_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses calls for {{ $labels.resource }}."
          description: Run `ringbolt ctl top --by namespace --sort refused`. See docs/slow-or-full.md.
      - alert: RingboltRefusesLeases
        expr: rate(ringbolt_queue_refusals_total{class="critical"}[2m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses leases, so nodes may become NotReady."
          description: Run `ringbolt ctl top --by namespace --prefix /registry/leases/`.
      - alert: RingboltStoreIsFull
        expr: etcd_debugging_server_alarms{alarm_type="NOSPACE"} > 0 and on (job, instance) ringbolt_nospace_needs_disarm == 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has reached its quota, and takes only leases and compactions."
          description: Run `ringbolt ctl du` and stop the cause. The alarm then ends by itself. See docs/slow-or-full.md.
      - alert: RingboltReserveRunsOut
        expr: etcd_mvcc_db_total_size_in_use_in_bytes > etcd_server_quota_backend_bytes + (ringbolt_quota_reserve_bytes > 0) / 2
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has used half of its reserve. At its end, nodes become NotReady."
          description: Compact, delete objects, or raise --quota-backend-bytes. See docs/operations.md.
      - alert: RingboltAlarmNeedsDisarm
        expr: ringbolt_nospace_needs_disarm > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a NOSPACE alarm that does not end by itself."
          description: Check the disks and the quota, then run `etcdctl alarm disarm`. See docs/operations.md.
      - alert: RingboltStoreWasFull
        expr: increase(ringbolt_nospace_cleared_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has cleared a NOSPACE alarm within the last hour."
          description: The cause may return. Run `ringbolt ctl top --by key`. See docs/slow-or-full.md.
  - name: ringbolt-backup
    rules:
      - alert: RingboltBackupLags
        expr: ringbolt_backup_lag_seconds > 60
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The newest state in the backup is {{ $value | humanizeDuration }} old."
          description: The log of `ringbolt backup run` names the cause.
      - alert: RingboltBackupIsDown
        # Remove this rule if you run no continuous backup.
        expr: absent(ringbolt_backup_lag_seconds)
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: No `ringbolt backup run` answers.
          description: Start it before the cluster compacts, or the backup gets a gap.
      - alert: RingboltBackupHasAGap
        expr: time() - ringbolt_backup_last_gap_timestamp_seconds < 3600
        labels: { severity: warning }
        annotations:
          summary: The backup has a new gap.
          description: "`ringbolt backup status` shows the times that cannot be restored."
      - alert: RingboltBackupLacksTimes
        expr: time() - ringbolt_backup_last_untimed_timestamp_seconds < 3600
        labels: { severity: info }
        annotations:
          summary: No runner was watching for a while, so that time can be restored only by revision.
          description: "`ringbolt backup status` shows the revisions."
      - alert: RingboltBackupFailsVerification
        expr: increase(ringbolt_backup_failed_verifications_total[12h]) > 0
        labels: { severity: critical }
        annotations:
          summary: A verification of the backup has found damage.
          description: "`ringbolt backup verify` names the object."
      - alert: RingboltBackupHasNoNewBase
        expr: time() - ringbolt_backup_last_verification_timestamp_seconds > 2 * ringbolt_backup_base_every_seconds
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: No base of the backup has been verified for twice --base-every.
          description: The log of `ringbolt backup run` names the cause.
      - alert: RingboltBackupWorkFails
        expr: ringbolt_backup_failing_seconds > 900
        labels: { severity: warning }
        annotations:
          summary: "The backup's {{ $labels.work }} has failed for {{ $value | humanizeDuration }}."
          description: The log of `ringbolt backup run` names the cause.
      - alert: RingboltBackupLacksUsers
        expr: ringbolt_backup_access_lag_seconds > 1800
        labels: { severity: warning }
        annotations:
          summary: No base of the backup has the cluster's users and roles.
          description: A restore would bring back older ones. The log of `ringbolt backup run` names the cause.
      - alert: RingboltBackupClockJumped
        expr: increase(ringbolt_backup_clock_jumps_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: The clock of the backup's machine has jumped.
          description: The archive has the times of that clock. See to NTP there.
