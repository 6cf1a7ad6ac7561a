# Prometheus alert rules. See ../monitoring.md for the runbook of each alert.
groups:
  - name: mesh30k
    rules:
      - alert: MeshNodeDown
        expr: up{job="mesh30k"} == 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The node is not responding.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshnodedown"
      - alert: MeshUnhealthy
        expr: mesh30k_health_level == 4
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The node's status reports a failure.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshunhealthy"
      - alert: MeshLedgerStalled
        expr: changes(mesh30k_ledger_final_height[3m]) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No new blocks are becoming final.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshledgerstalled"
      - alert: MeshValidatorNotSigning
        expr: mesh30k_validator_signing_disabled == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The validator refuses to sign.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshvalidatornotsigning"
      - alert: MeshValidatorsMissing
        expr: mesh30k_validators_not_voting > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Some validators are not voting.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshvalidatorsmissing"
      - alert: MeshDiskLow
        expr: mesh30k_disk_free_bytes < 2^30
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Less than 1 GiB of disk space is free.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshdisklow"
      - alert: MeshDiskFull
        expr: mesh30k_disk_read_only == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The node is read-only because its disk is almost full.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshdiskfull"
      - alert: MeshPanicked
        # The second clause catches the first panic, which creates the series and is therefore invisible to `increase`.
        expr: >-
          increase(mesh30k_panics_total[30m]) > 0
          or (mesh30k_panics_total unless last_over_time(mesh30k_panics_total[1d] offset 30m))
        labels: { severity: warning }
        annotations:
          summary: A component of the node panicked.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshpanicked"
      - alert: MeshDutiesUnpaid
        expr: mesh30k_duties_unpaid > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The node cannot pay the fees of its duties.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshdutiesunpaid"
      - alert: MeshEvidenceUnsettled
        expr: mesh30k_evidence_unsettled > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The ledger has not acted on evidence of validator misbehaviour.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshevidenceunsettled"
      - alert: MeshOffender
        expr: mesh30k_raft_offenders > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A validator or sector voter misbehaves.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshoffender"
      - alert: MeshArrivalLate
        expr: >-
          increase(mesh30k_arrival_within_50ms_total[15m])
          / (increase(mesh30k_arrival_selected_total[15m]) >= 20) < 0.95
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: More than 5 % of the selected agents reported no start within 50 ms of the target time.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#mesharrivallate"
      - alert: MeshTimingAttack
        expr: mesh30k_arrival_locked_agents > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Many agents report false processing times, so their calibration is locked.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshtimingattack"
      - alert: MeshFrozen
        expr: mesh30k_freeze_scopes > 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: A freeze has been active for 30 minutes.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshfrozen"
      - alert: MeshFrozenGlobally
        expr: mesh30k_freeze_global == 1
        labels: { severity: critical }
        annotations:
          summary: The whole mesh is frozen.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshfrozenglobally"
      - alert: MeshVoteOpen
        expr: mesh30k_gov_proposals_awaiting_vote > 0
        labels: { severity: info }
        annotations:
          summary: An open proposal awaits the vote of this node's account.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshvoteopen"
      - alert: MeshVoteClosing
        expr: (mesh30k_gov_vote_deadline_timestamp_seconds > 0) - time() < 86400
        labels: { severity: warning }
        annotations:
          summary: A vote ends within a day, and this node's account has not voted.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshvoteclosing"
      - alert: MeshSeatLost
        expr: mesh30k_validator_seated == 0 and max_over_time(mesh30k_validator_seated[1d]) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The node is no longer a validator.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshseatlost"
      - alert: MeshUpdateNeeded
        expr: mesh30k_protocol_version_required > mesh30k_protocol_version_supported
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The network has approved a protocol version that this node does not support.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshupdateneeded"
      - alert: MeshDegraded
        expr: mesh30k_health_mode > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: The mesh is in a degraded mode.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshdegraded"
      - alert: MeshBreakerOpen
        expr: mesh30k_health_breakers_open > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A circuit breaker has been open for 15 minutes.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshbreakeropen"
      - alert: MeshSloMissed
        expr: mesh30k_slo_met == 0
        for: 30m
        labels: { severity: info }
        annotations:
          summary: An SLI is missing its SLO target.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshslomissed"
      - alert: MeshConflictUrgent
        expr: mesh30k_conflict_unresolved{state="urgent"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: An urgent conflict needs a decision from an operator.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshconflicturgent"
      - alert: MeshPublicPortDropping
        expr: increase(mesh30k_public_connections_dropped_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The public port keeps dropping connections.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshpublicportdropping"
      - alert: MeshNetworkFileExpiring
        expr: (mesh30k_public_file_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The published network file expires within 14 days.
          runbook_url: "{{ $externalLabels.docs }}/guides/monitoring.html#meshnetworkfileexpiring"
