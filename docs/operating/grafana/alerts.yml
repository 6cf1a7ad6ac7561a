# Rules for Prometheus; what to do about each is in ../monitoring.md.
groups:
  - name: mesh30k
    rules:
      - alert: MeshNodeDown
        expr: up{job="mesh30k"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The node does not answer.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshnodedown"
      - alert: MeshLedgerStalled
        expr: changes(mesh30k_ledger_final_height[3m]) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No block becomes final.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshledgerstalled"
      - alert: MeshValidatorSilent
        expr: mesh30k_validator_silent == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The validator refuses to sign.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshvalidatorsilent"
      - alert: MeshValidatorsMissing
        expr: mesh30k_validators_missed > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Votes of other validators do not come.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshvalidatorsmissing"
      - alert: MeshDiskLow
        expr: mesh30k_disk_free_bytes < 2^30
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Less than 1 GiB is free.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshdisklow"
      - alert: MeshDiskFull
        expr: mesh30k_disk_read_only == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The node writes nothing for want of room.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshdiskfull"
      - alert: MeshPanicked
        # The first panic makes the series, which `increase` does not see.
        expr: >-
          increase(mesh30k_panics_total[30m]) > 0
          or (mesh30k_panics_total unless last_over_time(mesh30k_panics_total[1d] offset 30m))
        labels: { severity: warning }
        annotations:
          summary: A part of the node panicked.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshpanicked"
      - alert: MeshDutiesUnpaid
        expr: mesh30k_duties_unpaid > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The node can't pay the fees of its duties.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshdutiesunpaid"
      - alert: MeshEvidenceUnsettled
        expr: mesh30k_evidence_unsettled > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Evidence against a validator is not settled.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshevidenceunsettled"
      - alert: MeshArrivalLate
        expr: >-
          increase(mesh30k_arrival_release_error_seconds_bucket{le="0.05"}[15m])
          / ignoring (le) (increase(mesh30k_arrival_release_error_seconds_count[15m]) >= 100) < 0.95
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: More than 5 % of releases miss T by over 50 ms.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#mesharrivallate"
      - alert: MeshFrozen
        expr: mesh30k_freeze_scopes > 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: A freeze has held for half an hour.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshfrozen"
      - alert: MeshDegraded
        expr: mesh30k_health_mode > 0 < 4
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The mesh runs in a degraded mode.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshdegraded"
      - alert: MeshEmergency
        expr: mesh30k_health_mode == 4
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The mesh is in the mode of emergency.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshemergency"
      - alert: MeshBreakerOpen
        expr: mesh30k_health_breakers_open > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A breaker stays open.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshbreakeropen"
      - alert: MeshTargetMissed
        expr: mesh30k_target_met == 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: A key figure misses its target.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshtargetmissed"
      - alert: MeshConflictUrgent
        expr: mesh30k_conflict_unresolved{state="urgent"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: An urgent conflict waits for a person.
          runbook_url: "{{ $externalLabels.book }}/operating/monitoring.html#meshconflicturgent"
