# Each of these alerts is silent at the first time, and fires at the second.
#   promtool test rules tests/alerts.yaml
rule_files: [../docs/deploy/alerts.yaml]
tests:
  - name: RingboltMembersDisagree
    interval: 1m
    input_series:
      - { series: ringbolt_forked_members, values: 0x10 }
      - { series: ringbolt_audit_differs, values: 0x4 1x5 }
      - { series: ringbolt_suspect, values: 0x10 }
    alert_rule_test:
      - { alertname: RingboltMembersDisagree, eval_time: 4m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltMembersDisagree", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltDataIsSetAside
    interval: 1m
    input_series:
      - { series: ringbolt_set_aside_folders, values: 0x4 1x5 }
    alert_rule_test:
      - { alertname: RingboltDataIsSetAside, eval_time: 4m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltDataIsSetAside", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltAuditDoesNotFinish
    interval: 1m
    input_series:
      - { series: ringbolt_audit_last_agreed_timestamp_seconds, values: 0+60x30 1800x150 }
      - { series: ringbolt_audit_enabled, values: 1x180 }
    alert_rule_test:
      - { alertname: RingboltAuditDoesNotFinish, eval_time: 140m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltAuditDoesNotFinish", alertstate="firing"})
        eval_time: 155m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltMemberIsUnverified
    interval: 1m
    input_series:
      - { series: ringbolt_unverified_members, values: 1x10 }
    alert_rule_test:
      - { alertname: RingboltMemberIsUnverified, eval_time: 4m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltMemberIsUnverified", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltCoreStoodStill
    interval: 1m
    input_series:
      - { series: ringbolt_core_stalls_total, values: 0x4 1x5 }
    alert_rule_test:
      - { alertname: RingboltCoreStoodStill, eval_time: 4m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltCoreStoodStill", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupLags
    interval: 1m
    input_series:
      - { series: ringbolt_backup_lag_seconds, values: 1x4 90+60x10 }
    alert_rule_test:
      - { alertname: RingboltBackupLags, eval_time: 4m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupLags", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupIsDown
    interval: 1m
    input_series:
      - { series: ringbolt_backup_lag_seconds, values: 1x4 stale }
    alert_rule_test:
      - { alertname: RingboltBackupIsDown, eval_time: 4m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupIsDown", alertstate="firing"})
        eval_time: 9m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupHasAGap
    interval: 1m
    input_series:
      - { series: ringbolt_backup_last_gap_timestamp_seconds, values: 0x70 4200x10 }
    alert_rule_test:
      - { alertname: RingboltBackupHasAGap, eval_time: 65m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupHasAGap", alertstate="firing"})
        eval_time: 72m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupLacksTimes
    interval: 1m
    input_series:
      - { series: ringbolt_backup_last_untimed_timestamp_seconds, values: 0x70 4200x10 }
    alert_rule_test:
      - { alertname: RingboltBackupLacksTimes, eval_time: 65m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupLacksTimes", alertstate="firing"})
        eval_time: 72m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupFailsVerification
    interval: 1m
    input_series:
      - { series: ringbolt_backup_failed_verifications_total, values: 0x5 1x5 }
    alert_rule_test:
      - { alertname: RingboltBackupFailsVerification, eval_time: 5m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupFailsVerification", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupHasNoNewBase
    interval: 1m
    input_series:
      - { series: ringbolt_backup_last_verification_timestamp_seconds, values: 0x200 }
      - { series: ringbolt_backup_base_every_seconds, values: 3600x200 }
    alert_rule_test:
      - { alertname: RingboltBackupHasNoNewBase, eval_time: 170m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupHasNoNewBase", alertstate="firing"})
        eval_time: 190m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupWorkFails
    interval: 1m
    input_series:
      - { series: ringbolt_backup_failing_seconds, values: 0+60x20 }
    alert_rule_test:
      - { alertname: RingboltBackupWorkFails, eval_time: 14m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupWorkFails", alertstate="firing"})
        eval_time: 17m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupLacksUsers
    interval: 1m
    input_series:
      - { series: ringbolt_backup_access_lag_seconds, values: 0+60x40 }
    alert_rule_test:
      - { alertname: RingboltBackupLacksUsers, eval_time: 29m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupLacksUsers", alertstate="firing"})
        eval_time: 32m
        exp_samples: [{ labels: "{}", value: 1 }]
  - name: RingboltBackupClockJumped
    interval: 1m
    input_series:
      - { series: ringbolt_backup_clock_jumps_total, values: 0x5 1x5 }
    alert_rule_test:
      - { alertname: RingboltBackupClockJumped, eval_time: 5m }
    promql_expr_test:
      - expr: count(ALERTS{alertname="RingboltBackupClockJumped", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{ labels: "{}", value: 1 }]
