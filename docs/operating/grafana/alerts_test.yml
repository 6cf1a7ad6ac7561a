# promtool test rules alerts_test.yml. All is well for an hour, and then it is not.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="mesh30k"}', values: 1x59 0x59 }
    alert_rule_test:
      - { alertname: MeshNodeDown, eval_time: 59m }
      - alertname: MeshNodeDown
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical, job: mesh30k }
            exp_annotations:
              summary: The node does not answer.
              runbook_url: /operating/monitoring.html#meshnodedown
  - interval: 1m
    input_series:
      - { series: 'mesh30k_ledger_final_height', values: 0+12x59 708x59 }
    alert_rule_test:
      - { alertname: MeshLedgerStalled, eval_time: 59m }
      - alertname: MeshLedgerStalled
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No block becomes final.
              runbook_url: /operating/monitoring.html#meshledgerstalled
  - interval: 1m
    input_series:
      - { series: 'mesh30k_validator_silent', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshValidatorSilent, eval_time: 59m }
      - alertname: MeshValidatorSilent
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The validator refuses to sign.
              runbook_url: /operating/monitoring.html#meshvalidatorsilent
  - interval: 1m
    input_series:
      - { series: 'mesh30k_validators_missed', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshValidatorsMissing, eval_time: 59m }
      - alertname: MeshValidatorsMissing
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Votes of other validators do not come.
              runbook_url: /operating/monitoring.html#meshvalidatorsmissing
  - interval: 1m
    input_series:
      - { series: 'mesh30k_disk_free_bytes', values: 5e9x59 5e8x59 }
    alert_rule_test:
      - { alertname: MeshDiskLow, eval_time: 59m }
      - alertname: MeshDiskLow
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Less than 1 GiB is free.
              runbook_url: /operating/monitoring.html#meshdisklow
  - interval: 1m
    input_series:
      - { series: 'mesh30k_disk_read_only', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshDiskFull, eval_time: 59m }
      - alertname: MeshDiskFull
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The node writes nothing for want of room.
              runbook_url: /operating/monitoring.html#meshdiskfull
  - interval: 1m
    input_series:
      - { series: 'mesh30k_panics_total', values: _x99 1x99 }
    alert_rule_test:
      - { alertname: MeshPanicked, eval_time: 3h }
      - alertname: MeshPanicked
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A part of the node panicked.
              runbook_url: /operating/monitoring.html#meshpanicked
  - interval: 1m
    input_series:
      - { series: 'mesh30k_duties_unpaid', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshDutiesUnpaid, eval_time: 59m }
      - alertname: MeshDutiesUnpaid
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The node can't pay the fees of its duties.
              runbook_url: /operating/monitoring.html#meshdutiesunpaid
  - interval: 1m
    input_series:
      - { series: 'mesh30k_evidence_unsettled', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshEvidenceUnsettled, eval_time: 59m }
      - alertname: MeshEvidenceUnsettled
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Evidence against a validator is not settled.
              runbook_url: /operating/monitoring.html#meshevidenceunsettled
  - interval: 1m
    input_series:
      - { series: 'mesh30k_arrival_release_error_seconds_bucket{le="0.05"}', values: 0+99x59 5841+80x59 }
      - { series: 'mesh30k_arrival_release_error_seconds_count', values: 0+100x59 5900+100x59 }
    alert_rule_test:
      - { alertname: MeshArrivalLate, eval_time: 59m }
      - alertname: MeshArrivalLate
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: More than 5 % of releases miss T by over 50 ms.
              runbook_url: /operating/monitoring.html#mesharrivallate
  - interval: 1m
    input_series:
      - { series: 'mesh30k_freeze_scopes', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshFrozen, eval_time: 59m }
      - alertname: MeshFrozen
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: info }
            exp_annotations:
              summary: A freeze has held for half an hour.
              runbook_url: /operating/monitoring.html#meshfrozen
  - interval: 1m
    input_series:
      - { series: 'mesh30k_health_mode', values: -1x59 2x59 }
    alert_rule_test:
      - { alertname: MeshDegraded, eval_time: 59m }
      - alertname: MeshDegraded
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The mesh runs in a degraded mode.
              runbook_url: /operating/monitoring.html#meshdegraded
  - interval: 1m
    input_series:
      - { series: 'mesh30k_health_mode', values: 3x59 4x59 }
    alert_rule_test:
      - { alertname: MeshEmergency, eval_time: 59m }
      - alertname: MeshEmergency
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The mesh is in the mode of emergency.
              runbook_url: /operating/monitoring.html#meshemergency
  - interval: 1m
    input_series:
      - { series: 'mesh30k_health_breakers_open', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshBreakerOpen, eval_time: 59m }
      - alertname: MeshBreakerOpen
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A breaker stays open.
              runbook_url: /operating/monitoring.html#meshbreakeropen
  - interval: 1m
    input_series:
      - { series: 'mesh30k_target_met', values: 1x59 0x59 }
    alert_rule_test:
      - { alertname: MeshTargetMissed, eval_time: 59m }
      - alertname: MeshTargetMissed
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: info }
            exp_annotations:
              summary: A key figure misses its target.
              runbook_url: /operating/monitoring.html#meshtargetmissed
  - interval: 1m
    input_series:
      - { series: 'mesh30k_conflict_unresolved{state="urgent"}', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshConflictUrgent, eval_time: 59m }
      - alertname: MeshConflictUrgent
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical, state: urgent }
            exp_annotations:
              summary: An urgent conflict waits for a person.
              runbook_url: /operating/monitoring.html#meshconflicturgent
