# Each alert fires where it should, and none does in a healthy cluster: promtool test rules tresor-alerts.test.yaml
rule_files: [tresor-alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster has no alert, for more than a day
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_fleet_age_seconds{instance="a:7421"}', values: '3x1700'}
      - {series: 'tresor_coordinator_items_late{instance="a:7421"}', values: '0x1700'}
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="ok"}', values: '40x1700'}
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="late"}', values: '0x1700'}
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="failing"}', values: '0x1700'}
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="never"}', values: '2x1700'}
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="no_schedule"}', values: '0x1700'}
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="unprotected"}', values: '3x1700'}
      - {series: 'tresor_coordinator_items_without_point{instance="a:7421"}', values: '0x1700'}
      - {series: 'tresor_coordinator_items_harmed{instance="a:7421"}', values: '0x1700'}
      - {series: 'tresor_coordinator_jobs_ended_total{instance="a:7421",kind="backup",outcome="done"}', values: '0+3x1700'}
      - {series: 'tresor_coordinator_jobs_ended_total{instance="a:7421",kind="backup",outcome="failed"}', values: '2x1700'}
      - {series: 'tresor_coordinator_jobs_longest_wait_seconds{instance="a:7421"}', values: '12x1700'}
      - {series: 'tresor_coordinator_is_leader{instance="a:7421"}', values: '1x1700'}
      - {series: 'tresor_coordinator_is_leader{instance="b:7421"}', values: '0x1700'}
      - {series: 'tresor_coordinator_quorum_spare{instance="a:7421"}', values: '1x1700'}
      - {series: 'tresor_coordinator_members{instance="a:7421",role="voter"}', values: '3x1700'}
      - {series: 'tresor_coordinator_member_reachable{instance="a:7421",member="c2"}', values: '1x1700'}
      - {series: 'tresor_coordinator_leader_changes_total{instance="a:7421"}', values: '1x1700'}
      - {series: 'tresor_coordinator_commit_index{instance="a:7421"}', values: '100+20x1700'}
      - {series: 'tresor_coordinator_applied_index{instance="a:7421"}', values: '98+20x1700'}
      - {series: 'tresor_coordinator_member_clock_offset_seconds{instance="a:7421",member="c2"}', values: '-0.2x1700'}
      - {series: 'tresor_coordinator_worker_clock_offset_seconds{instance="a:7421",worker="w1"}', values: '0.4x1700'}
      - {series: 'tresor_coordinator_expiry_stopped{instance="a:7421"}', values: '0x1700'}
      - {series: 'tresor_coordinator_disk_free_bytes{instance="a:7421"}', values: '60x1700'}
      - {series: 'tresor_coordinator_disk_size_bytes{instance="a:7421"}', values: '100x1700'}
      - {series: 'tresor_coordinator_bound_used_ratio{instance="a:7421",what="points"}', values: '0.3x1700'}
      - {series: 'tresor_coordinator_certificate_end_timestamp_seconds{instance="a:7421"}', values: '2160000x1700'}
      - {series: 'tresor_coordinator_authority_end_timestamp_seconds{instance="a:7421"}', values: '259200000x1700'}
      - {series: 'tresor_coordinator_worker_certificate_end_timestamp_seconds{instance="a:7421",worker="w1"}', values: '2160000x1700'}
      - {series: 'tresor_coordinator_requests_denied_total{instance="a:7421",reason="token"}', values: '0+1x1700'}
      - {series: 'tresor_coordinator_workers{instance="a:7421",state="ready"}', values: '2x1700'}
      - {series: 'tresor_coordinator_worker_heard{instance="a:7421",worker="w1"}', values: '1x1700'}
      - {series: 'tresor_coordinator_vault_store_free_ratio{instance="a:7421",vault="main"}', values: '0.4x1700'}
      - {series: 'tresor_coordinator_vault_struck_bytes{instance="a:7421",vault="main"}', values: '0x1700'}
      - {series: 'tresor_coordinator_vault_sweep_age_seconds{instance="a:7421",vault="main"}', values: '0+60x20 0x1680'}
      - {series: 'tresor_coordinator_vault_sweep_failures{instance="a:7421",vault="main"}', values: '1x60 0x1640'}
      - {series: 'tresor_coordinator_slots{instance="a:7421",state="granted"}', values: '4096x1700'}
      - {series: 'tresor_coordinator_slots{instance="a:7421",state="free"}', values: '0x1700'}
      - {series: 'tresor_coordinator_vault_findings{instance="a:7421",vault="main"}', values: '0x1700'}
      - {series: 'tresor_coordinator_vault_points_harmed{instance="a:7421",vault="main"}', values: '0x1700'}
      - {series: 'tresor_coordinator_vault_verified_timestamp_seconds{instance="a:7421",vault="main"}', values: '0x1700'}
      - {series: 'tresor_coordinator_vault_added_timestamp_seconds{instance="a:7421",vault="main"}', values: '-7776000x1700'}
      - {series: 'tresor_coordinator_vault_catalogue_behind_seconds{instance="a:7421",vault="main"}', values: '300x1700'}
      - {series: 'tresor_coordinator_vault_ready{instance="a:7421",vault="main"}', values: '1x1700'}
      - {series: 'tresor_coordinator_store_behind_seconds{instance="a:7421",vault="main",store="s3://b/v"}', values: '0x1700'}
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b/v",state="whole"}', values: '1x1700'}
      - {series: 'tresor_worker_certificate_end_timestamp_seconds{instance="w1:7423"}', values: '2160000x1700'}
      - {series: 'tresor_worker_disk_free_bytes{instance="w1:7423",place="worker"}', values: '50x1700'}
      - {series: 'tresor_worker_disk_size_bytes{instance="w1:7423",place="worker"}', values: '100x1700'}
      - {series: 'tresor_worker_disk_free_bytes{instance="w1:7423",place="file:///a"}', values: '50x1700'}
      - {series: 'tresor_worker_disk_size_bytes{instance="w1:7423",place="file:///a"}', values: '100x1700'}
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="missing"}', values: '0+40x1700'}
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="unavailable"}', values: '0x1700'}
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="denied"}', values: '7x1700'}
      - {series: 'tresor_worker_store_requests_total{instance="w1:7423",store="s3://b",operation="put"}', values: '0+100x1700'}
      - {series: 'tresor_coordinator_store_behind_seconds{instance="a:7421",vault="main",store="s3://b"}', values: '0x1700'}
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b",state="away"}', values: '0x1700'}
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b",state="doubted"}', values: '0x1700'}
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b",state="taken over"}', values: '0x1700'}
      - {series: 'tresor_worker_slots_filling{instance="w1:7423"}', values: '0x1700'}
      - {series: 'tresor_worker_machines_paused_total{instance="w1:7423",outcome="left"}', values: '0x1700'}
      - {series: 'tresor_worker_machine_holds_total{instance="w1:7423",outcome="stuck"}', values: '0x1700'}
      - {series: 'tresor_worker_machine_jobs_ended_early_total{instance="w1:7423",why="scratch_short"}', values: '0x1700'}
      - {series: 'tresor_worker_change_records_wrong_total{instance="w1:7423"}', values: '0x1700'}
      - {series: 'tresor_coordinator_plan_ready{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '1x1700'}
      - {series: 'tresor_coordinator_plan_rpo_seconds{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '310x1700'}
      - {series: 'tresor_coordinator_plan_rpo_goal_seconds{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '600x1700'}
      - {series: 'tresor_coordinator_plan_running_machines{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '2x1700'}
      - {series: 'tresor_coordinator_plan_duplicate_machines{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '0x1700'}
      - {series: 'tresor_coordinator_plan_halted{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '0x1700'}
      - {series: 'tresor_coordinator_plan_ready{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '1x1700'}
      - {series: 'tresor_coordinator_plan_rpo_seconds{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '310x1700'}
      - {series: 'tresor_coordinator_plan_rpo_goal_seconds{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '600x1700'}
      - {series: 'tresor_coordinator_plan_running_machines{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '0x1700'}
      - {series: 'tresor_coordinator_plan_duplicate_machines{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '0x1700'}
      - {series: 'tresor_coordinator_plan_halted{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '0x1700'}
    alert_rule_test:
      - {eval_time: 27h, alertname: TresorNotWatched, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorItemsLate, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorItemsFailing, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorItemsNeverBackedUp, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorItemsWithoutSchedule, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorItemsAtRisk, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorItemsHarmed, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorJobsFailing, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorJobsWaiting, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorNoLeader, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorQuorumAtRisk, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorCoordinatorDown, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorLeaderUnstable, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorCoordinatorBehind, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorClockOff, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorExpiryStopped, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorNotificationsFailing, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorCoordinatorDiskFilling, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorBoundNear, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorQuotaNear, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorCertificateEnding, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorAuthorityEnding, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorLoginsRefused, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorNoWorkers, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorWorkerDown, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorWorkerFaulty, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorWorkerDiskFilling, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreFilling, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreErrors, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreRefuses, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreBehind, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreAway, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreDoubted, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorStoreTakenOver, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorSlotsFree, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorSlotsFilling, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorMachineLeftPaused, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorMachineNotThawed, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorScratchShort, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorChangeRecordWrong, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorDrillFailed, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorDrillOverdue, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorPlanRpoMissed, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorPlanTwoCopies, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorPlanNotReady, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorPlanHalted, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorVerifyFindings, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorPointsHarmed, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorVaultNotVerified, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorCatalogueStale, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorVaultNotReady, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorSpaceNotFreed, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorCycleEndless, exp_alerts: []}
      - {eval_time: 27h, alertname: TresorNothingToFree, exp_alerts: []}
  - name: a cluster of one coordinator and of workers without slots is not at risk by that
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_quorum_spare{instance="a:7421"}', values: '0x20'}
      - {series: 'tresor_coordinator_members{instance="a:7421",role="voter"}', values: '1x20'}
      - {series: 'tresor_coordinator_slots{instance="a:7421",state="free"}', values: '4096x20'}
      - {series: 'tresor_coordinator_slots{instance="a:7421",state="granted"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: TresorQuorumAtRisk, exp_alerts: []}
      - {eval_time: 15m, alertname: TresorSlotsFree, exp_alerts: []}
  - name: TresorNotWatched
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_has_leader{instance="a:7421"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorNotWatched
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "No coordinator reports the state of the items, so other alerts may not fire"
              runbook_url: docs/runbooks/TresorNotWatched.md
  - name: TresorItemsLate
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_late{instance="a:7421"}', values: '0x4 3x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: TresorItemsLate
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "3 items have no backup as fresh as their policy wants"
              runbook_url: docs/runbooks/TresorItemsLate.md
  - name: TresorItemsFailing
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="failing"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorItemsFailing
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "The newest job of 2 items failed"
              runbook_url: docs/runbooks/TresorItemsFailing.md
  - name: TresorItemsNeverBackedUp
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_without_point{instance="a:7421"}', values: '1x5 _x3 1x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: TresorItemsNeverBackedUp
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "1 protected items have had no recovery point for more than a day"
              runbook_url: docs/runbooks/TresorItemsNeverBackedUp.md
  - name: TresorItemsWithoutSchedule
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_by_state{instance="a:7421",state="no_schedule"}', values: '1x90'}
    alert_rule_test:
      - eval_time: 70m
        alertname: TresorItemsWithoutSchedule
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "1 protected items have no usable schedule"
              runbook_url: docs/runbooks/TresorItemsWithoutSchedule.md
  - name: TresorItemsAtRisk
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_item_conditions{instance="a:7421",condition="lock",state="false",reason="locks_missing"}', values: '3x400'}
      - {series: 'tresor_coordinator_item_conditions{instance="a:7421",condition="point",state="true",reason="point_current"}', values: '3x400'}
    alert_rule_test:
      - eval_time: 370m
        alertname: TresorItemsAtRisk
        exp_alerts:
          - exp_labels: {severity: "warning", reason: "locks_missing"}
            exp_annotations:
              summary: "3 items are not safe, for the reason locks_missing"
              runbook_url: docs/runbooks/TresorItemsAtRisk.md
  - name: TresorItemsHarmed
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_harmed{instance="a:7421"}', values: '1x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: TresorItemsHarmed
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "The newest point of 1 items is damaged"
              runbook_url: docs/runbooks/TresorItemsHarmed.md
  - name: TresorJobsFailing
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_jobs_ended_total{instance="a:7421",kind="backup",outcome="failed"}', values: '0x5 2x20'}
    alert_rule_test:
      - eval_time: 8m
        alertname: TresorJobsFailing
        exp_alerts:
          - exp_labels: {kind: "backup", severity: "warning"}
            exp_annotations:
              summary: "Jobs of kind backup failed for good during the last 15 minutes"
              runbook_url: docs/runbooks/TresorJobsFailing.md
  - name: TresorJobsWaiting
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_jobs_longest_wait_seconds{instance="a:7421"}', values: '3700+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorJobsWaiting
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "A job has waited for a worker for 1h 21m 40s"
              runbook_url: docs/runbooks/TresorJobsWaiting.md
  - name: TresorNoLeader
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_is_leader{instance="a:7421"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: TresorNoLeader
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "No coordinator leads, so no job begins and no backup completes"
              runbook_url: docs/runbooks/TresorNoLeader.md
  - name: a healthy cluster hides neither one without a leader, nor one that has vanished
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_is_leader{cluster="a",instance="a:7421"}', values: '1x20'}
      - {series: 'tresor_coordinator_is_leader{cluster="b",instance="b:7421"}', values: '0x20'}
      - {series: 'tresor_coordinator_is_leader{cluster="c",instance="c:7421"}', values: '1x3 stale'}
    alert_rule_test:
      - eval_time: 15m
        alertname: TresorNoLeader
        exp_alerts:
          - exp_labels: {cluster: "b", severity: "critical"}
            exp_annotations: &leaderless
              summary: "No coordinator leads, so no job begins and no backup completes"
              runbook_url: docs/runbooks/TresorNoLeader.md
          - exp_labels: {cluster: "c", severity: "critical"}
            exp_annotations: *leaderless
  - name: TresorQuotaNear
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_quota_used_ratio{instance="a:7421",vault="shop"}', values: '0.95x20'}
      - {series: 'tresor_coordinator_vault_quota_used_ratio{instance="a:7421",vault="main"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorQuotaNear
        exp_alerts:
          - exp_labels: {vault: "shop", severity: "warning"}
            exp_annotations:
              summary: "Vault shop uses 95% of its quota"
              runbook_url: docs/runbooks/TresorQuotaNear.md
  - name: TresorQuorumAtRisk
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_quorum_spare{instance="a:7421"}', values: '0x20'}
      - {series: 'tresor_coordinator_members{instance="a:7421",role="voter"}', values: '3x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: TresorQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "If one more coordinator fails, the cluster stops working"
              runbook_url: docs/runbooks/TresorQuorumAtRisk.md
  - name: TresorCoordinatorDown
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_member_reachable{instance="a:7421",member="c2"}', values: '0x20'}
      - {series: 'tresor_coordinator_member_reachable{instance="a:7421",member="c1"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: TresorCoordinatorDown
        exp_alerts:
          - exp_labels: {member: "c2", severity: "warning"}
            exp_annotations:
              summary: "The leader cannot reach coordinator c2"
              runbook_url: docs/runbooks/TresorCoordinatorDown.md
  - name: TresorLeaderUnstable
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_leader_changes_total{instance="a:7421"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: TresorLeaderUnstable
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "The leader changed 15 times during the last 15 minutes"
              runbook_url: docs/runbooks/TresorLeaderUnstable.md
  - name: TresorCoordinatorBehind
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_commit_index{instance="a:7421"}', values: '50000x20'}
      - {series: 'tresor_coordinator_applied_index{instance="a:7421"}', values: '30000x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorCoordinatorBehind
        exp_alerts:
          - exp_labels: {instance: "a:7421", severity: "warning"}
            exp_annotations:
              summary: "Coordinator a:7421 is 20000 log entries behind"
              runbook_url: docs/runbooks/TresorCoordinatorBehind.md
  - name: TresorClockOff
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_worker_clock_offset_seconds{instance="a:7421",worker="w1"}', values: '-90x20'}
      - {series: 'tresor_coordinator_worker_clock_offset_seconds{instance="a:7421",worker="w2"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorClockOff
        exp_alerts:
          - exp_labels: {instance: "a:7421", worker: "w1", severity: "warning"}
            exp_annotations:
              summary: "The clock of w1 differs from the leader's by 1m 30s"
              runbook_url: docs/runbooks/TresorClockOff.md
  - name: TresorExpiryStopped
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_expiry_stopped{instance="a:7421"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorExpiryStopped
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "No point expires until a person has checked the clock, or the recovered cluster"
              runbook_url: docs/runbooks/TresorExpiryStopped.md
  - name: TresorNotificationsFailing
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_notifications_failing_seconds{instance="a:7421",channel="ops"}', values: '3900x20'}
      - {series: 'tresor_coordinator_notifications_failing_seconds{instance="a:7421",channel="chat"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorNotificationsFailing
        exp_alerts:
          - exp_labels: {channel: "ops", severity: "warning"}
            exp_annotations:
              summary: "Channel ops has accepted no notification for 1h 5m 0s"
              runbook_url: docs/runbooks/TresorNotificationsFailing.md
  - name: TresorCoordinatorDiskFilling
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_disk_free_bytes{instance="a:7421"}', values: '5x30'}
      - {series: 'tresor_coordinator_disk_size_bytes{instance="a:7421"}', values: '100x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorCoordinatorDiskFilling
        exp_alerts:
          - exp_labels: {instance: "a:7421", severity: "critical"}
            exp_annotations:
              summary: "The disk of coordinator a:7421 has 5% left"
              runbook_url: docs/runbooks/TresorCoordinatorDiskFilling.md
  - name: TresorBoundNear
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_bound_used_ratio{instance="a:7421",what="points"}', values: '0.95x30'}
      - {series: 'tresor_coordinator_bound_used_ratio{instance="a:7421",what="items"}', values: '0.5x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorBoundNear
        exp_alerts:
          - exp_labels: {what: "points", severity: "warning"}
            exp_annotations:
              summary: "The cluster has 95% of the points that it can have"
              runbook_url: docs/runbooks/TresorBoundNear.md
  - name: TresorCertificateEnding
    interval: 1m
    input_series:
      - {series: 'tresor_worker_certificate_end_timestamp_seconds{instance="w1:7423"}', values: '259200x90'}
    alert_rule_test:
      - eval_time: 70m
        alertname: TresorCertificateEnding
        exp_alerts:
          - exp_labels: {instance: "w1:7423", severity: "critical"}
            exp_annotations:
              summary: "The certificate of w1:7423 was not renewed, and ends in 2d 22h 50m 0s"
              runbook_url: docs/runbooks/TresorCertificateEnding.md
  - name: TresorAuthorityEnding
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_authority_end_timestamp_seconds{instance="a:7421"}', values: '2592000x90'}
    alert_rule_test:
      - eval_time: 70m
        alertname: TresorAuthorityEnding
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "The certificate of the cluster's CA ends in 29d 22h 50m 0s"
              runbook_url: docs/runbooks/TresorAuthorityEnding.md
  - name: TresorLoginsRefused
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_requests_denied_total{instance="a:7421",reason="token"}', values: '0+20x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: TresorLoginsRefused
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "200 calls had an invalid token or certificate during the last 10 minutes"
              runbook_url: docs/runbooks/TresorLoginsRefused.md
  - name: a cluster that was founded just now has no worker and nothing to do
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_workers{instance="a:7421",state="ready"}', values: '0x20'}
      - {series: 'tresor_coordinator_items{instance="a:7421"}', values: '0x20'}
      - {series: 'tresor_coordinator_jobs{instance="a:7421",state="queued"}', values: '0x10 1x10'}
      - {series: 'tresor_coordinator_jobs{instance="a:7421",state="running"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: TresorNoWorkers, exp_alerts: []}
      - eval_time: 15m
        alertname: TresorNoWorkers
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "No worker is ready, so nothing is backed up or restored"
              runbook_url: docs/runbooks/TresorNoWorkers.md
  - name: TresorNoWorkers
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_workers{instance="a:7421",state="ready"}', values: '0x20'}
      - {series: 'tresor_coordinator_items{instance="a:7421"}', values: '40x20'}
      - {series: 'tresor_coordinator_items{instance="b:7421"}', values: '40x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: TresorNoWorkers
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "No worker is ready, so nothing is backed up or restored"
              runbook_url: docs/runbooks/TresorNoWorkers.md
  - name: TresorWorkerDown
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_worker_heard{instance="a:7421",worker="w2"}', values: '0x20'}
      - {series: 'tresor_coordinator_worker_heard{instance="a:7421",worker="w1"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: TresorWorkerDown
        exp_alerts:
          - exp_labels: {worker: "w2", severity: "warning"}
            exp_annotations:
              summary: "Worker w2 is offline"
              runbook_url: docs/runbooks/TresorWorkerDown.md
  - name: TresorWorkerFaulty
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_worker_fault{instance="a:7421",worker="w2",kind="disk"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: TresorWorkerFaulty
        exp_alerts:
          - exp_labels: {worker: "w2", kind: "disk", severity: "warning"}
            exp_annotations:
              summary: "Worker w2 has a disk fault"
              runbook_url: docs/runbooks/TresorWorkerFaulty.md
  - name: TresorWorkerDiskFilling
    interval: 1m
    input_series:
      - {series: 'tresor_worker_disk_free_bytes{instance="w1:7423",place="worker"}', values: '5x30'}
      - {series: 'tresor_worker_disk_size_bytes{instance="w1:7423",place="worker"}', values: '100x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorWorkerDiskFilling
        exp_alerts:
          - exp_labels: {instance: "w1:7423", place: "worker", severity: "critical"}
            exp_annotations:
              summary: "The disk with the index of worker w1:7423 has 5% left"
              runbook_url: docs/runbooks/TresorWorkerDiskFilling.md
  - name: TresorStoreFilling
    interval: 1m
    input_series:
      - {series: 'tresor_worker_disk_free_bytes{instance="w1:7423",place="file:///a"}', values: '5x30'}
      - {series: 'tresor_worker_disk_size_bytes{instance="w1:7423",place="file:///a"}', values: '100x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorStoreFilling
        exp_alerts:
          - exp_labels: {place: "file:///a", severity: "critical"}
            exp_annotations:
              summary: "Store file:///a has 5% left"
              runbook_url: docs/runbooks/TresorStoreFilling.md
  - name: TresorStoreErrors
    interval: 1m
    input_series:
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="unavailable"}', values: '0+3x30'}
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="missing"}', values: '0+90x30'}
      - {series: 'tresor_worker_store_requests_total{instance="w1:7423",store="s3://b",operation="put"}', values: '0+100x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: TresorStoreErrors
        exp_alerts:
          - exp_labels: {store: "s3://b", severity: "warning"}
            exp_annotations:
              summary: "3% of the requests to s3://b fail, and workers repeat them"
              runbook_url: docs/runbooks/TresorStoreErrors.md
  - name: TresorStoreRefuses
    interval: 1m
    input_series:
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="denied"}', values: '0x3 4x20'}
    alert_rule_test:
      - eval_time: 6m
        alertname: TresorStoreRefuses
        exp_alerts:
          - exp_labels: {store: "s3://b", cause: "denied", severity: "critical"}
            exp_annotations:
              summary: "Store s3://b refuses new data: denied"
              runbook_url: docs/runbooks/TresorStoreRefuses.md
  - name: TresorStoreRefuses at the first request
    interval: 1m
    input_series:
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="denied"}', values: '_x5 1x30'}
    alert_rule_test:
      - eval_time: 7m
        alertname: TresorStoreRefuses
        exp_alerts:
          - exp_labels: {store: "s3://b", cause: "denied", severity: "critical"}
            exp_annotations:
              summary: "Store s3://b refuses new data: denied"
              runbook_url: docs/runbooks/TresorStoreRefuses.md
      - {eval_time: 20m, alertname: TresorStoreRefuses, exp_alerts: []}
  - name: TresorStoreRefuses, of which a gap in the scrapes makes no news
    interval: 1m
    input_series:
      - {series: 'tresor_worker_store_errors_total{instance="w1:7423",store="s3://b",cause="full"}', values: '3x25 _x5 3x6'}
    alert_rule_test:
      - {eval_time: 34m, alertname: TresorStoreRefuses, exp_alerts: []}
  - name: TresorSlotsFree
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_slots{instance="a:7421",state="free"}', values: '96x30'}
      - {series: 'tresor_coordinator_slots{instance="a:7421",state="granted"}', values: '4000x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorSlotsFree
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "96 slots of the index belong to no worker, so their chunks are stored again"
              runbook_url: docs/runbooks/TresorSlotsFree.md
  - name: TresorSlotsFilling
    interval: 1m
    input_series:
      - {series: 'tresor_worker_slots_filling{instance="w1:7423"}', values: '12x150'}
    alert_rule_test:
      - eval_time: 130m
        alertname: TresorSlotsFilling
        exp_alerts:
          - exp_labels: {instance: "w1:7423", severity: "warning"}
            exp_annotations:
              summary: "Worker w1:7423 has been reading its share of the index from the store for two hours"
              runbook_url: docs/runbooks/TresorSlotsFilling.md
  - name: TresorMachineLeftPaused
    interval: 1m
    input_series:
      - {series: 'tresor_worker_machines_paused_total{instance="w1:7423",outcome="left"}', values: '0x10 1x60'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorMachineLeftPaused
        exp_alerts:
          - exp_labels: {instance: "w1:7423", severity: "critical"}
            exp_annotations:
              summary: "A VM on the host of worker w1:7423 paused during its backup, and did not go on"
              runbook_url: docs/runbooks/TresorMachineLeftPaused.md
  - name: TresorMachineNotThawed
    interval: 1m
    input_series:
      - {series: 'tresor_worker_machine_holds_total{instance="w1:7423",outcome="stuck"}', values: '0x10 1x60'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorMachineNotThawed
        exp_alerts:
          - exp_labels: {instance: "w1:7423", severity: "critical"}
            exp_annotations:
              summary: "A guest on the host of worker w1:7423 was not thawed in order"
              runbook_url: docs/runbooks/TresorMachineNotThawed.md
  - name: TresorScratchShort
    interval: 1m
    input_series:
      - {series: 'tresor_worker_machine_jobs_ended_early_total{instance="w1:7423",why="scratch_short"}', values: '0x10 1x60'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorScratchShort
        exp_alerts:
          - exp_labels: {instance: "w1:7423", severity: "warning"}
            exp_annotations:
              summary: "A VM's backup on the host of worker w1:7423 ended early, because its scratch space was nearly full or did not answer"
              runbook_url: docs/runbooks/TresorScratchShort.md
  - name: TresorChangeRecordWrong
    interval: 1m
    input_series:
      - {series: 'tresor_worker_change_records_wrong_total{instance="w1:7423"}', values: '0x10 1x60'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorChangeRecordWrong
        exp_alerts:
          - exp_labels: {instance: "w1:7423", severity: "warning"}
            exp_annotations:
              summary: "A VM's dirty bitmap on the host of worker w1:7423 was wrong"
              runbook_url: docs/runbooks/TresorChangeRecordWrong.md
  - name: TresorDrillFailed
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_by_drill{instance="a:7421",state="failed"}', values: '2x10'}
      - {series: 'tresor_coordinator_items_by_drill{instance="a:7421",state="passed"}', values: '9x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: TresorDrillFailed
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "2 items failed their recovery drill"
              runbook_url: docs/runbooks/TresorDrillFailed.md
  - name: TresorDrillOverdue
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_by_drill{instance="a:7421",state="overdue"}', values: '2x10'}
      - {series: 'tresor_coordinator_items_by_drill{instance="a:7421",state="passed"}', values: '9x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: TresorDrillOverdue
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "2 items have passed no recovery drill in time"
              runbook_url: docs/runbooks/TresorDrillOverdue.md
  - name: TresorPlanRpoMissed
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_rpo_seconds{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '300+60x20 300x5'}
      - {series: 'tresor_coordinator_plan_rpo_goal_seconds{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '600x30'}
    alert_rule_test:
      - {eval_time: 10m, alertname: TresorPlanRpoMissed, exp_alerts: []}
      - eval_time: 12m
        alertname: TresorPlanRpoMissed
        exp_alerts:
          - exp_labels: {plan: "shop", site: "b", vault_id: "7c1e", severity: "warning"}
            exp_annotations:
              summary: "Site b reports that a failover of plan shop would lose more writes than its RPO goal allows"
              runbook_url: docs/runbooks/TresorPlanRpoMissed.md
      - {eval_time: 22m, alertname: TresorPlanRpoMissed, exp_alerts: []}
  - name: a standby without points misses its RPO
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_rpo_seconds{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: 'Inf Inf Inf Inf Inf Inf Inf Inf'}
      - {series: 'tresor_coordinator_plan_rpo_goal_seconds{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '600x7'}
    alert_rule_test:
      - eval_time: 6m
        alertname: TresorPlanRpoMissed
        exp_alerts:
          - exp_labels: {plan: "shop", site: "b", vault_id: "7c1e", severity: "warning"}
            exp_annotations:
              summary: "Site b reports that a failover of plan shop would lose more writes than its RPO goal allows"
              runbook_url: docs/runbooks/TresorPlanRpoMissed.md
  - name: TresorPlanTwoCopies
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_duplicate_machines{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '1x10'}
    alert_rule_test:
      - {eval_time: 1m, alertname: TresorPlanTwoCopies, exp_alerts: []}
      - eval_time: 3m
        alertname: TresorPlanTwoCopies
        exp_alerts:
          - exp_labels: {plan: "shop", vault_id: "7c1e", severity: "critical"}
            exp_annotations:
              summary: "Two copies of a VM of plan shop may be running"
              runbook_url: docs/runbooks/TresorPlanTwoCopies.md
  - name: both sites run VMs, and neither knows of the other
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_running_machines{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '2x10'}
      - {series: 'tresor_coordinator_plan_running_machines{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '0x4 1x5'}
      - {series: 'tresor_coordinator_plan_duplicate_machines{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '0x10'}
      - {series: 'tresor_coordinator_plan_duplicate_machines{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '0x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: TresorPlanTwoCopies, exp_alerts: []}
      - eval_time: 8m
        alertname: TresorPlanTwoCopies
        exp_alerts:
          - exp_labels: {plan: "shop", vault_id: "7c1e", severity: "critical"}
            exp_annotations:
              summary: "Two copies of a VM of plan shop may be running"
              runbook_url: docs/runbooks/TresorPlanTwoCopies.md
  - name: two leaders of one site, or two plans of one name, are no second copy
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_running_machines{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '2x10'}
      - {series: 'tresor_coordinator_plan_running_machines{instance="a2:7421",plan="shop",site="a",vault_id="7c1e"}', values: '2x10'}
      - {series: 'tresor_coordinator_plan_running_machines{instance="b:7421",plan="shop",site="b",vault_id="90af"}', values: '3x10'}
    alert_rule_test:
      - {eval_time: 8m, alertname: TresorPlanTwoCopies, exp_alerts: []}
  - name: TresorPlanNotReady
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_ready{instance="a:7421",plan="shop",site="a",vault_id="7c1e"}', values: '1x40'}
      - {series: 'tresor_coordinator_plan_ready{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: TresorPlanNotReady, exp_alerts: []}
      - eval_time: 31m
        alertname: TresorPlanNotReady
        exp_alerts:
          - exp_labels: {plan: "shop", site: "b", vault_id: "7c1e", severity: "warning"}
            exp_annotations:
              summary: "Site b reports that plan shop is not ready for a failover"
              runbook_url: docs/runbooks/TresorPlanNotReady.md
  - name: TresorPlanHalted
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_plan_halted{instance="b:7421",plan="shop",site="b",vault_id="7c1e"}', values: '1x5 0x5'}
    alert_rule_test:
      - {eval_time: 1m, alertname: TresorPlanHalted, exp_alerts: []}
      - eval_time: 3m
        alertname: TresorPlanHalted
        exp_alerts:
          - exp_labels: {plan: "shop", site: "b", vault_id: "7c1e", severity: "critical"}
            exp_annotations:
              summary: "Plan shop waits for a person at site b, and its VMs may be off"
              runbook_url: docs/runbooks/TresorPlanHalted.md
      - {eval_time: 7m, alertname: TresorPlanHalted, exp_alerts: []}
  - name: TresorVerifyFindings
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_findings{instance="a:7421",vault="main"}', values: '2x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: TresorVerifyFindings
        exp_alerts:
          - exp_labels: {vault: "main", severity: "critical"}
            exp_annotations:
              summary: "A verify of vault main found 2 problems"
              runbook_url: docs/runbooks/TresorVerifyFindings.md
  - name: TresorPointsHarmed
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_points_harmed{instance="a:7421",vault="main"}', values: '4x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: TresorPointsHarmed
        exp_alerts:
          - exp_labels: {vault: "main", severity: "warning"}
            exp_annotations:
              summary: "4 points of vault main are damaged"
              runbook_url: docs/runbooks/TresorPointsHarmed.md
  - name: TresorVaultNotVerified
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_verified_timestamp_seconds{instance="a:7421",vault="main"}', values: '-4320000x90'}
      - {series: 'tresor_coordinator_vault_added_timestamp_seconds{instance="a:7421",vault="main"}', values: '-7776000x90'}
      - {series: 'tresor_coordinator_vault_added_timestamp_seconds{instance="a:7421",vault="young"}', values: '-172800x90'}
    alert_rule_test:
      - eval_time: 70m
        alertname: TresorVaultNotVerified
        exp_alerts:
          - exp_labels: {vault: "main", severity: "warning"}
            exp_annotations:
              summary: "No verify has read all of vault main for 50d 1h 10m 0s"
              runbook_url: docs/runbooks/TresorVaultNotVerified.md
  - name: TresorCatalogueStale
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_catalogue_behind_seconds{instance="a:7421",vault="main"}', values: '21540+60x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: TresorCatalogueStale
        exp_alerts:
          - exp_labels: {vault: "main", severity: "warning"}
            exp_annotations:
              summary: "The catalogue of vault main has lacked newer changes for 6h 14m 0s"
              runbook_url: docs/runbooks/TresorCatalogueStale.md
  - name: TresorVaultNotReady
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_ready{instance="a:7421",vault="main"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: TresorVaultNotReady
        exp_alerts:
          - exp_labels: {vault: "main", severity: "warning"}
            exp_annotations:
              summary: "The cluster does not hold the claim on vault main, so it writes nothing there"
              runbook_url: docs/runbooks/TresorVaultNotReady.md
  - name: TresorSpaceNotFreed
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_sweep_failures{instance="a:7421",vault="main"}', values: '4x5'}
      - {series: 'tresor_coordinator_vault_sweep_failures{instance="a:7421",vault="other"}', values: '3x5'}
    alert_rule_test:
      - eval_time: 2m
        alertname: TresorSpaceNotFreed
        exp_alerts:
          - exp_labels: {vault: "main", severity: "warning"}
            exp_annotations:
              summary: "The last 4 garbage collection runs in vault main failed"
              runbook_url: docs/runbooks/TresorSpaceNotFreed.md
  - name: TresorCycleEndless
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_sweep_age_seconds{instance="a:7421",vault="main"}', values: '172740+60x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: TresorCycleEndless
        exp_alerts:
          - exp_labels: {vault: "main", severity: "warning"}
            exp_annotations:
              summary: "Garbage collection in vault main has been running for 2d 0h 2m 0s"
              runbook_url: docs/runbooks/TresorCycleEndless.md
  - name: TresorNothingToFree
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_store_free_ratio{instance="a:7421",vault="main"}', values: '0.05x130'}
      - {series: 'tresor_coordinator_vault_struck_bytes{instance="a:7421",vault="main"}', values: '0x130'}
      - {series: 'tresor_coordinator_vault_store_free_ratio{instance="a:7421",vault="other"}', values: '0.05x130'}
      - {series: 'tresor_coordinator_vault_struck_bytes{instance="a:7421",vault="other"}', values: '1000x130'}
    alert_rule_test:
      - eval_time: 125m
        alertname: TresorNothingToFree
        exp_alerts:
          - exp_labels: {vault: "main", severity: "critical"}
            exp_annotations:
              summary: "The store of vault main has 5% left, and nothing there is about to be deleted"
              runbook_url: docs/runbooks/TresorNothingToFree.md
  - name: TresorStoreBehind
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_store_behind_seconds{instance="a:7421",vault="main",store="s3://b/v"}', values: '86340+60x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: TresorStoreBehind
        exp_alerts:
          - exp_labels: {vault: "main", store: "s3://b/v", severity: "critical"}
            exp_annotations:
              summary: "Store s3://b/v of vault main has lacked something for 1d 0h 2m 0s"
              runbook_url: docs/runbooks/TresorStoreBehind.md
  - name: TresorStoreAway
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b/v",state="away"}', values: '1x5'}
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://c/v",state="lost"}', values: '1x5'}
    alert_rule_test:
      - eval_time: 1m
        alertname: TresorStoreAway
        exp_alerts:
          - exp_labels: {vault: "main", store: "s3://b/v", severity: "critical"}
            exp_annotations:
              summary: "Store s3://b/v of vault main does not answer, or no longer has the vault"
              runbook_url: docs/runbooks/TresorStoreAway.md
          - exp_labels: {vault: "main", store: "s3://c/v", severity: "critical"}
            exp_annotations:
              summary: "Store s3://c/v of vault main does not answer, or no longer has the vault"
              runbook_url: docs/runbooks/TresorStoreAway.md
  - name: TresorStoreDoubted
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b/v",state="doubted"}', values: '1x70'}
    alert_rule_test:
      - eval_time: 62m
        alertname: TresorStoreDoubted
        exp_alerts:
          - exp_labels: {vault: "main", store: "s3://b/v", severity: "warning"}
            exp_annotations:
              summary: "Store s3://b/v of vault main may have lost something, and was not compared with the others yet"
              runbook_url: docs/runbooks/TresorStoreDoubted.md
  - name: TresorStoreTakenOver
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_store_state{instance="a:7421",vault="main",store="s3://b/v",state="taken over"}', values: '1x5'}
    alert_rule_test:
      - eval_time: 1m
        alertname: TresorStoreTakenOver
        exp_alerts:
          - exp_labels: {vault: "main", store: "s3://b/v", severity: "critical"}
            exp_annotations:
              summary: "Somebody else has claimed store s3://b/v of vault main"
              runbook_url: docs/runbooks/TresorStoreTakenOver.md
  - name: TresorLocksBehind
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_locks_behind{instance="a:7421",vault="main"}', values: '0x5 1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: TresorLocksBehind, exp_alerts: []}
      - eval_time: 12m
        alertname: TresorLocksBehind
        exp_alerts:
          - exp_labels: {vault: "main", severity: "critical"}
            exp_annotations:
              summary: "The object locks of vault main have fallen behind"
              runbook_url: docs/runbooks/TresorLocksBehind.md
  - name: TresorObjectsTampered
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_objects_tampered{instance="a:7421",vault="main"}', values: '0x5 1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: TresorObjectsTampered, exp_alerts: []}
      - eval_time: 12m
        alertname: TresorObjectsTampered
        exp_alerts:
          - exp_labels: {vault: "main", severity: "critical"}
            exp_annotations:
              summary: "Somebody else has deleted or overwritten objects of vault main"
              runbook_url: docs/runbooks/TresorObjectsTampered.md
  - name: TresorRansomwareSuspected
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_items_suspect{instance="a:7421"}', values: '0x5 1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: TresorRansomwareSuspected, exp_alerts: []}
      - eval_time: 12m
        alertname: TresorRansomwareSuspected
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "Ransomware may have encrypted an item"
              runbook_url: docs/runbooks/TresorRansomwareSuspected.md
  - name: TresorKeyAccess
    interval: 1m
    input_series:
      - {series: 'tresor_coordinator_vault_key_access_ok{instance="a:7421",vault="main"}', values: '0x15'}
      - {series: 'tresor_coordinator_vault_key_access_ok{instance="a:7421",vault="brief"}', values: '0x5 1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: TresorKeyAccess, exp_alerts: []}
      - eval_time: 12m
        alertname: TresorKeyAccess
        exp_alerts:
          - exp_labels: {vault: "main", severity: "critical"}
            exp_annotations:
              summary: "Key access of vault main has a warning, and its jobs may stop"
              runbook_url: docs/runbooks/TresorKeyAccess.md
  - name: an alert names the items of its own cluster
    interval: 1m
    input_series:
      - series: 'tresor_coordinator_items_failing{cluster="a"}'
        values: "1x10"
      - series: 'tresor_coordinator_not_safe_item_timestamp_seconds{cluster="a",item="web",state="failing"}'
        values: "0x10"
      - series: 'tresor_coordinator_not_safe_item_timestamp_seconds{cluster="b",item="db",state="failing"}'
        values: "0x10"
    alert_rule_test:
      - eval_time: 6m
        alertname: TresorItemsFailing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: a}
            exp_annotations:
              summary: "The newest job of 1 items failed, such as web"
              runbook_url: docs/runbooks/TresorItemsFailing.md
