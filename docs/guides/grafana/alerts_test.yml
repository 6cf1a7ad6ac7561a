# Run with `promtool test rules alerts_test.yml`. Each series is healthy for at least an hour and then triggers its alert.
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
              summary: The node is not responding.
              runbook_url: /guides/monitoring.html#meshnodedown
  - interval: 1m
    input_series:
      - { series: 'mesh30k_health_level', values: 0x29 3x29 4x59 }
    alert_rule_test:
      - { alertname: MeshUnhealthy, eval_time: 59m }
      - alertname: MeshUnhealthy
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The node's status reports a failure.
              runbook_url: /guides/monitoring.html#meshunhealthy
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
              summary: No new blocks are becoming final.
              runbook_url: /guides/monitoring.html#meshledgerstalled
  - interval: 1m
    input_series:
      - { series: 'mesh30k_validator_signing_disabled', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshValidatorNotSigning, eval_time: 59m }
      - alertname: MeshValidatorNotSigning
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The validator refuses to sign.
              runbook_url: /guides/monitoring.html#meshvalidatornotsigning
  - interval: 1m
    input_series:
      - { series: 'mesh30k_validators_not_voting', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshValidatorsMissing, eval_time: 59m }
      - alertname: MeshValidatorsMissing
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Some validators are not voting.
              runbook_url: /guides/monitoring.html#meshvalidatorsmissing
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
              summary: Less than 1 GiB of disk space is free.
              runbook_url: /guides/monitoring.html#meshdisklow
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
              summary: The node is read-only because its disk is almost full.
              runbook_url: /guides/monitoring.html#meshdiskfull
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
              summary: A component of the node panicked.
              runbook_url: /guides/monitoring.html#meshpanicked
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
              summary: The node cannot pay the fees of its duties.
              runbook_url: /guides/monitoring.html#meshdutiesunpaid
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
              summary: The ledger has not acted on evidence of validator misbehaviour.
              runbook_url: /guides/monitoring.html#meshevidenceunsettled
  - interval: 1m
    input_series:
      - { series: 'mesh30k_raft_offenders', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshOffender, eval_time: 59m }
      - alertname: MeshOffender
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A validator or sector voter misbehaves.
              runbook_url: /guides/monitoring.html#meshoffender
  - interval: 1m
    input_series:
      - { series: 'mesh30k_arrival_within_50ms_total', values: 0+99x59 5841+80x59 }
      - { series: 'mesh30k_arrival_selected_total', values: 0+100x59 5900+100x59 }
    alert_rule_test:
      - { alertname: MeshArrivalLate, eval_time: 59m }
      - alertname: MeshArrivalLate
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: More than 5 % of the selected agents reported no start within 50 ms of the target time.
              runbook_url: /guides/monitoring.html#mesharrivallate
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
              summary: A freeze has been active for 30 minutes.
              runbook_url: /guides/monitoring.html#meshfrozen
  - interval: 1m
    input_series:
      - { series: 'mesh30k_freeze_global', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshFrozenGlobally, eval_time: 59m }
      - alertname: MeshFrozenGlobally
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The whole mesh is frozen.
              runbook_url: /guides/monitoring.html#meshfrozenglobally
  - interval: 1m
    input_series:
      - { series: 'mesh30k_gov_proposals_awaiting_vote', values: 0x59 1x59 }
    alert_rule_test:
      - { alertname: MeshVoteOpen, eval_time: 59m }
      - alertname: MeshVoteOpen
        eval_time: 60m
        exp_alerts:
          - exp_labels: { severity: info }
            exp_annotations:
              summary: An open proposal awaits the vote of this node's account.
              runbook_url: /guides/monitoring.html#meshvoteopen
  - interval: 1m
    input_series:
      - { series: 'mesh30k_gov_vote_deadline_timestamp_seconds', values: 0x29 90000x89 }
    alert_rule_test:
      - { alertname: MeshVoteClosing, eval_time: 59m }
      - alertname: MeshVoteClosing
        eval_time: 61m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A vote ends within a day, and this node's account has not voted.
              runbook_url: /guides/monitoring.html#meshvoteclosing
  - interval: 1m
    input_series:
      - { series: 'mesh30k_validator_seated', values: 1x59 0x59 }
      - { series: 'mesh30k_validator_seated{instance="observer"}', values: 0x119 }
    alert_rule_test:
      - { alertname: MeshSeatLost, eval_time: 59m }
      - alertname: MeshSeatLost
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The node is no longer a validator.
              runbook_url: /guides/monitoring.html#meshseatlost
  - interval: 1m
    input_series:
      - { series: 'mesh30k_protocol_version_required', values: 1x59 2x59 }
      - { series: 'mesh30k_protocol_version_supported', values: 1x119 }
    alert_rule_test:
      - { alertname: MeshUpdateNeeded, eval_time: 59m }
      - alertname: MeshUpdateNeeded
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The network has approved a protocol version that this node does not support.
              runbook_url: /guides/monitoring.html#meshupdateneeded
  - interval: 1m
    input_series:
      - { series: 'mesh30k_health_mode', values: -1x59 2x59 }
    alert_rule_test:
      - { alertname: MeshDegraded, eval_time: 59m }
      - alertname: MeshDegraded
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: info }
            exp_annotations:
              summary: The mesh is in a degraded mode.
              runbook_url: /guides/monitoring.html#meshdegraded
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
              summary: A circuit breaker has been open for 15 minutes.
              runbook_url: /guides/monitoring.html#meshbreakeropen
  - interval: 1m
    input_series:
      - { series: 'mesh30k_slo_met', values: 1x59 0x59 }
    alert_rule_test:
      - { alertname: MeshSloMissed, eval_time: 59m }
      - alertname: MeshSloMissed
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: info }
            exp_annotations:
              summary: An SLI is missing its SLO target.
              runbook_url: /guides/monitoring.html#meshslomissed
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
              summary: An urgent conflict needs a decision from an operator.
              runbook_url: /guides/monitoring.html#meshconflicturgent
  - interval: 1m
    input_series:
      - { series: 'mesh30k_arrival_locked_agents', values: 0x59 7x59 }
    alert_rule_test:
      - { alertname: MeshTimingAttack, eval_time: 59m }
      - alertname: MeshTimingAttack
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Many agents report false processing times, so their calibration is locked.
              runbook_url: /guides/monitoring.html#meshtimingattack
  - interval: 1m
    input_series:
      - { series: 'mesh30k_public_connections_dropped_total', values: 0x59 100+100x59 }
    alert_rule_test:
      - { alertname: MeshPublicPortDropping, eval_time: 59m }
      - alertname: MeshPublicPortDropping
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The public port keeps dropping connections.
              runbook_url: /guides/monitoring.html#meshpublicportdropping
  - interval: 1m
    input_series:
      - { series: 'mesh30k_public_file_expiry_timestamp_seconds', values: 0x29 1213200x89 }
    alert_rule_test:
      - { alertname: MeshNetworkFileExpiring, eval_time: 59m }
      - alertname: MeshNetworkFileExpiring
        eval_time: 100m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: The published network file expires within 14 days.
              runbook_url: /guides/monitoring.html#meshnetworkfileexpiring
