# Alerts of a Tresor cluster. Each alert has a page in docs/runbooks, which says how to find the reason and what to do.
#
# Scrape every coordinator (7421) and every worker (7423). Only the leader shows facts about the whole cluster. So these rules take the greatest value
# of all coordinators, and need no job name. severity: critical = act now, data is in danger or nothing is protected; warning = act today.
#
# If several clusters share one Prometheus, give the targets of each a label `cluster`. Each cluster then has its own alerts.
groups:
  - name: tresor-protection
    rules:
      - alert: TresorNotWatched
        expr: >-
          (group by (cluster) (last_over_time(tresor_coordinator_has_leader[1d])) unless on (cluster) tresor_coordinator_fleet_age_seconds)
          or absent(tresor_coordinator_fleet_age_seconds)
          or max by (cluster) (tresor_coordinator_fleet_age_seconds) > 300
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No coordinator reports the state of the items, so other alerts may not fire
          runbook_url: docs/runbooks/TresorNotWatched.md
      - alert: TresorItemsLate
        expr: max by (cluster) (tresor_coordinator_items_late) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} items have no backup as fresh as their policy wants{{ range $n, $of := query (printf `bottomk(5, tresor_coordinator_not_safe_item_timestamp_seconds{cluster=%q,state='late'})` $labels.cluster) }}{{ if $n }},{{ else }}, such as{{ end }} {{ $of.Labels.item }}{{ end }}"
          runbook_url: docs/runbooks/TresorItemsLate.md
      - alert: TresorDrillFailed
        expr: max by (cluster) (tresor_coordinator_items_by_drill{state="failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} items failed their recovery drill"
          runbook_url: docs/runbooks/TresorDrillFailed.md
      - alert: TresorDrillOverdue
        expr: max by (cluster) (tresor_coordinator_items_by_drill{state="overdue"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} items have passed no recovery drill in time"
          runbook_url: docs/runbooks/TresorDrillOverdue.md
      - alert: TresorItemsFailing
        expr: max by (cluster) (tresor_coordinator_items_failing or tresor_coordinator_items_by_state{state="failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The newest job of {{ $value }} items failed{{ range $n, $of := query (printf `bottomk(5, tresor_coordinator_not_safe_item_timestamp_seconds{cluster=%q,state='failing'})` $labels.cluster) }}{{ if $n }},{{ else }}, such as{{ end }} {{ $of.Labels.item }}{{ end }}"
          runbook_url: docs/runbooks/TresorItemsFailing.md
      - alert: TresorItemsNeverBackedUp
        expr: max by (cluster) (tresor_coordinator_items_without_point) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} protected items have had no recovery point for more than a day{{ range $n, $of := query (printf `bottomk(5, tresor_coordinator_not_safe_item_timestamp_seconds{cluster=%q,state='never'})` $labels.cluster) }}{{ if $n }},{{ else }}, such as{{ end }} {{ $of.Labels.item }}{{ end }}"
          runbook_url: docs/runbooks/TresorItemsNeverBackedUp.md
      - alert: TresorItemsWithoutSchedule
        expr: max by (cluster) (tresor_coordinator_items_by_state{state="no_schedule"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} protected items have no usable schedule"
          runbook_url: docs/runbooks/TresorItemsWithoutSchedule.md
      # The other reasons have alerts of their own, which name the store, the key or the plan.
      - alert: TresorItemsAtRisk
        expr: max by (cluster, reason) (tresor_coordinator_item_conditions{reason=~"source_changed|source_disputed|store_unconfirmed|store_expires|locks_missing|locks_unconfirmed"}) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} items are not safe, for the reason {{ $labels.reason }}"
          runbook_url: docs/runbooks/TresorItemsAtRisk.md
      - alert: TresorItemsHarmed
        expr: max by (cluster) (tresor_coordinator_items_harmed) > 0
        labels: {severity: critical}
        annotations:
          summary: "The newest point of {{ $value }} items is damaged{{ range $n, $of := query (printf `bottomk(5, tresor_coordinator_not_safe_item_timestamp_seconds{cluster=%q,state='damaged'})` $labels.cluster) }}{{ if $n }},{{ else }}, such as{{ end }} {{ $of.Labels.item }}{{ end }}"
          runbook_url: docs/runbooks/TresorItemsHarmed.md
      - alert: TresorJobsFailing
        expr: sum by (cluster, kind) (increase(tresor_coordinator_jobs_ended_total{outcome="failed"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Jobs of kind {{ $labels.kind }} failed for good during the last 15 minutes"
          runbook_url: docs/runbooks/TresorJobsFailing.md
      - alert: TresorJobsWaiting
        expr: max by (cluster) (tresor_coordinator_jobs_longest_wait_seconds) > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A job has waited for a worker for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorJobsWaiting.md

  - name: tresor-coordinators
    rules:
      - alert: TresorNoLeader
        # A cluster that has vanished from Prometheus alerts for a day.
        expr: >-
          (group by (cluster) (last_over_time(tresor_coordinator_is_leader[1d])) unless on (cluster) tresor_coordinator_is_leader == 1)
          or absent_over_time(tresor_coordinator_is_leader[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No coordinator leads, so no job begins and no backup completes
          runbook_url: docs/runbooks/TresorNoLeader.md
      - alert: TresorQuorumAtRisk
        expr: max by (cluster) (tresor_coordinator_quorum_spare) < 1 and max by (cluster) (tresor_coordinator_members{role="voter"}) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: If one more coordinator fails, the cluster stops working
          runbook_url: docs/runbooks/TresorQuorumAtRisk.md
      - alert: TresorCoordinatorDown
        expr: max by (cluster, member) (tresor_coordinator_member_reachable) < 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot reach coordinator {{ $labels.member }}"
          runbook_url: docs/runbooks/TresorCoordinatorDown.md
      - alert: TresorLeaderUnstable
        expr: max by (cluster) (increase(tresor_coordinator_leader_changes_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "The leader changed {{ $value | humanize }} times during the last 15 minutes"
          runbook_url: docs/runbooks/TresorLeaderUnstable.md
      - alert: TresorCoordinatorBehind
        expr: tresor_coordinator_commit_index - tresor_coordinator_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.instance }} is {{ $value }} log entries behind"
          runbook_url: docs/runbooks/TresorCoordinatorBehind.md
      - alert: TresorClockOff
        expr: abs(tresor_coordinator_member_clock_offset_seconds) > 60 or abs(tresor_coordinator_worker_clock_offset_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.member }}{{ $labels.worker }} differs from the leader's by {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorClockOff.md
      - alert: TresorExpiryStopped
        expr: max by (cluster) (tresor_coordinator_expiry_stopped) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No point expires until a person has checked the clock, or the recovered cluster
          runbook_url: docs/runbooks/TresorExpiryStopped.md
      - alert: TresorNotificationsFailing
        expr: max by (cluster, channel) (tresor_coordinator_notifications_failing_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Channel {{ $labels.channel }} has accepted no notification for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorNotificationsFailing.md
      - alert: TresorCoordinatorDiskFilling
        expr: tresor_coordinator_disk_free_bytes / tresor_coordinator_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The disk of coordinator {{ $labels.instance }} has {{ $value | humanizePercentage }} left"
          runbook_url: docs/runbooks/TresorCoordinatorDiskFilling.md
      - alert: TresorBoundNear
        expr: max by (cluster, what) (tresor_coordinator_bound_used_ratio) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has {{ $value | humanizePercentage }} of the {{ $labels.what }} that it can have"
          runbook_url: docs/runbooks/TresorBoundNear.md
      - alert: TresorCertificateEnding
        expr: >-
          tresor_coordinator_certificate_end_timestamp_seconds - time() < 7 * 86400
          or tresor_worker_certificate_end_timestamp_seconds - time() < 7 * 86400
          or tresor_coordinator_worker_certificate_end_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ if $labels.worker }}worker {{ $labels.worker }}{{ else }}{{ $labels.instance }}{{ end }} was not renewed, and ends in {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorCertificateEnding.md
      - alert: TresorAuthorityEnding
        expr: min by (cluster) (tresor_coordinator_authority_end_timestamp_seconds) - time() < 90 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the cluster's CA ends in {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorAuthorityEnding.md
      - alert: TresorLoginsRefused
        expr: sum by (cluster) (increase(tresor_coordinator_requests_denied_total{reason=~"token|guesses|certificate"}[10m])) > 50
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} calls had an invalid token or certificate during the last 10 minutes"
          runbook_url: docs/runbooks/TresorLoginsRefused.md

  - name: tresor-workers
    rules:
      - alert: TresorNoWorkers
        # A cluster that has nothing to do yet may have no worker yet.
        expr: max by (cluster) (tresor_coordinator_workers{state=~"ready|faulty"}) < 1 and (max by (cluster) (tresor_coordinator_items) > 0 or max by (cluster) (tresor_coordinator_jobs) > 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No worker is ready, so nothing is backed up or restored
          runbook_url: docs/runbooks/TresorNoWorkers.md
      - alert: TresorWorkerDown
        expr: max by (cluster, worker) (tresor_coordinator_worker_heard) < 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} is offline"
          runbook_url: docs/runbooks/TresorWorkerDown.md
      - alert: TresorWorkerFaulty
        expr: max by (cluster, worker, kind) (tresor_coordinator_worker_fault) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.worker }} has a {{ $labels.kind }} fault"
          runbook_url: docs/runbooks/TresorWorkerFaulty.md
      - alert: TresorWorkerDiskFilling
        expr: tresor_worker_disk_free_bytes{place="worker"} / tresor_worker_disk_size_bytes{place="worker"} < 0.1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The disk with the index of worker {{ $labels.instance }} has {{ $value | humanizePercentage }} left"
          runbook_url: docs/runbooks/TresorWorkerDiskFilling.md
      - alert: TresorStoreFilling
        expr: min by (cluster, place) (tresor_worker_disk_free_bytes{place!="worker"} / tresor_worker_disk_size_bytes{place!="worker"}) < 0.1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Store {{ $labels.place }} has {{ $value | humanizePercentage }} left"
          runbook_url: docs/runbooks/TresorStoreFilling.md
      - alert: TresorStoreErrors
        expr: >-
          sum by (cluster, store) (rate(tresor_worker_store_errors_total{cause=~"unavailable|abandoned|malformed|refused"}[5m]))
          / sum by (cluster, store) (rate(tresor_worker_store_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.store }} fail, and workers repeat them"
          runbook_url: docs/runbooks/TresorStoreErrors.md
      - alert: TresorStoreRefuses
        # A worker counts from when it first needs a store. Where that is refused at once, the series begins at 1 and never rises.
        expr: >-
          sum by (cluster, store, cause) (
            increase(tresor_worker_store_errors_total{cause=~"denied|full"}[10m]) > 0
            or (tresor_worker_store_errors_total{cause=~"denied|full"} > 0
              unless last_over_time(tresor_worker_store_errors_total{cause=~"denied|full"}[1h] offset 10m))
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: "Store {{ $labels.store }} refuses new data: {{ $labels.cause }}"
          runbook_url: docs/runbooks/TresorStoreRefuses.md
      - alert: TresorSlotsFree
        expr: max by (cluster) (tresor_coordinator_slots{state="free"}) > 0 and max by (cluster) (tresor_coordinator_slots{state="granted"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} slots of the index belong to no worker, so their chunks are stored again"
          runbook_url: docs/runbooks/TresorSlotsFree.md
      - alert: TresorSlotsFilling
        expr: tresor_worker_slots_filling > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.instance }} has been reading its share of the index from the store for two hours"
          runbook_url: docs/runbooks/TresorSlotsFilling.md

  - name: tresor-machines
    rules:
      - alert: TresorMachineLeftPaused
        expr: sum by (cluster, instance) (increase(tresor_worker_machines_paused_total{outcome="left"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A VM on the host of worker {{ $labels.instance }} paused during its backup, and did not go on"
          runbook_url: docs/runbooks/TresorMachineLeftPaused.md
      - alert: TresorMachineNotThawed
        expr: sum by (cluster, instance) (increase(tresor_worker_machine_holds_total{outcome="stuck"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A guest on the host of worker {{ $labels.instance }} was not thawed in order"
          runbook_url: docs/runbooks/TresorMachineNotThawed.md
      - alert: TresorScratchShort
        expr: sum by (cluster, instance) (increase(tresor_worker_machine_jobs_ended_early_total{why=~"scratch_.*"}[1d])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A VM's backup on the host of worker {{ $labels.instance }} ended early, because its scratch space was nearly full or did not answer"
          runbook_url: docs/runbooks/TresorScratchShort.md
      - alert: TresorChangeRecordWrong
        expr: sum by (cluster, instance) (increase(tresor_worker_change_records_wrong_total[1d])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A VM's dirty bitmap on the host of worker {{ $labels.instance }} was wrong"
          runbook_url: docs/runbooks/TresorChangeRecordWrong.md
  # Both sites of a plan export these metrics. Only a Prometheus that has those of both can see that both sites run VMs.
  - name: tresor-plans
    rules:
      - alert: TresorPlanRpoMissed
        expr: >-
          max by (cluster, plan, site, vault_id) (tresor_coordinator_plan_rpo_seconds)
          > max by (cluster, plan, site, vault_id) (tresor_coordinator_plan_rpo_goal_seconds)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Site {{ $labels.site }} reports that a failover of plan {{ $labels.plan }} would lose more writes than its RPO goal allows"
          runbook_url: docs/runbooks/TresorPlanRpoMissed.md
      - alert: TresorPlanTwoCopies
        expr: >-
          max by (plan, vault_id) (tresor_coordinator_plan_duplicate_machines) > 0
          or count by (plan, vault_id) (max by (plan, site, vault_id) (tresor_coordinator_plan_running_machines) > 0) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Two copies of a VM of plan {{ $labels.plan }} may be running"
          runbook_url: docs/runbooks/TresorPlanTwoCopies.md
      - alert: TresorPlanNotReady
        expr: max by (cluster, plan, site, vault_id) (tresor_coordinator_plan_ready) < 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Site {{ $labels.site }} reports that plan {{ $labels.plan }} is not ready for a failover"
          runbook_url: docs/runbooks/TresorPlanNotReady.md
      - alert: TresorPlanHalted
        expr: max by (cluster, plan, site, vault_id) (tresor_coordinator_plan_halted) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Plan {{ $labels.plan }} waits for a person at site {{ $labels.site }}, and its VMs may be off"
          runbook_url: docs/runbooks/TresorPlanHalted.md

  - name: tresor-vaults
    rules:
      - alert: TresorVerifyFindings
        expr: max by (cluster, vault) (tresor_coordinator_vault_findings) > 0
        labels: {severity: critical}
        annotations:
          summary: "A verify of vault {{ $labels.vault }} found {{ $value }} problems"
          runbook_url: docs/runbooks/TresorVerifyFindings.md
      - alert: TresorKeyAccess
        expr: min by (cluster, vault) (tresor_coordinator_vault_key_access_ok) < 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Key access of vault {{ $labels.vault }} has a warning, and its jobs may stop"
          runbook_url: docs/runbooks/TresorKeyAccess.md
      - alert: TresorQuotaNear
        expr: max by (cluster, vault) (tresor_coordinator_vault_quota_used_ratio) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Vault {{ $labels.vault }} uses {{ $value | humanizePercentage }} of its quota"
          runbook_url: docs/runbooks/TresorQuotaNear.md
      - alert: TresorLocksBehind
        expr: max by (cluster, vault) (tresor_coordinator_vault_locks_behind) > 0
        labels: {severity: critical}
        annotations:
          summary: "The object locks of vault {{ $labels.vault }} have fallen behind"
          runbook_url: docs/runbooks/TresorLocksBehind.md
      - alert: TresorObjectsTampered
        expr: max by (cluster, vault) (tresor_coordinator_vault_objects_tampered) > 0
        labels: {severity: critical}
        annotations:
          summary: "Somebody else has deleted or overwritten objects of vault {{ $labels.vault }}"
          runbook_url: docs/runbooks/TresorObjectsTampered.md
      - alert: TresorRansomwareSuspected
        expr: max by (cluster) (tresor_coordinator_items_suspect) > 0
        labels: {severity: critical}
        annotations:
          summary: "Ransomware may have encrypted an item"
          runbook_url: docs/runbooks/TresorRansomwareSuspected.md
      - alert: TresorPointsHarmed
        expr: max by (cluster, vault) (tresor_coordinator_vault_points_harmed) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} points of vault {{ $labels.vault }} are damaged"
          runbook_url: docs/runbooks/TresorPointsHarmed.md
      - alert: TresorVaultNotVerified
        expr: >-
          time() - max by (cluster, vault) (tresor_coordinator_vault_verified_timestamp_seconds or tresor_coordinator_vault_added_timestamp_seconds)
          > 40 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "No verify has read all of vault {{ $labels.vault }} for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorVaultNotVerified.md
      - alert: TresorCatalogueStale
        expr: max by (cluster, vault) (tresor_coordinator_vault_catalogue_behind_seconds) > 6 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The catalogue of vault {{ $labels.vault }} has lacked newer changes for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorCatalogueStale.md
      - alert: TresorVaultNotReady
        expr: max by (cluster, vault) (tresor_coordinator_vault_ready) < 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster does not hold the claim on vault {{ $labels.vault }}, so it writes nothing there"
          runbook_url: docs/runbooks/TresorVaultNotReady.md
      - alert: TresorSpaceNotFreed
        # After a failure the next cycle comes an hour later, and then one comes each day: four failures take two days.
        expr: max by (cluster, vault) (tresor_coordinator_vault_sweep_failures) > 3
        labels: {severity: warning}
        annotations:
          summary: "The last {{ $value }} garbage collection runs in vault {{ $labels.vault }} failed"
          runbook_url: docs/runbooks/TresorSpaceNotFreed.md
      - alert: TresorCycleEndless
        expr: max by (cluster, vault) (tresor_coordinator_vault_sweep_age_seconds) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "Garbage collection in vault {{ $labels.vault }} has been running for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorCycleEndless.md
      - alert: TresorNothingToFree
        expr: >-
          min by (cluster, vault) (tresor_coordinator_vault_store_free_ratio) < 0.1
          unless max by (cluster, vault) (tresor_coordinator_vault_struck_bytes) > 0
        for: 2h
        labels: {severity: critical}
        annotations:
          summary: "The store of vault {{ $labels.vault }} has {{ $value | humanizePercentage }} left, and nothing there is about to be deleted"
          runbook_url: docs/runbooks/TresorNothingToFree.md
      - alert: TresorStoreBehind
        expr: max by (cluster, vault, store) (tresor_coordinator_store_behind_seconds) > 86400
        labels: {severity: critical}
        annotations:
          summary: "Store {{ $labels.store }} of vault {{ $labels.vault }} has lacked something for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/TresorStoreBehind.md
      - alert: TresorStoreAway
        expr: max by (cluster, vault, store) (tresor_coordinator_store_state{state=~"away|lost"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Store {{ $labels.store }} of vault {{ $labels.vault }} does not answer, or no longer has the vault"
          runbook_url: docs/runbooks/TresorStoreAway.md
      - alert: TresorStoreDoubted
        expr: max by (cluster, vault, store) (tresor_coordinator_store_state{state="doubted"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Store {{ $labels.store }} of vault {{ $labels.vault }} may have lost something, and was not compared with the others yet"
          runbook_url: docs/runbooks/TresorStoreDoubted.md
      - alert: TresorStoreTakenOver
        expr: max by (cluster, vault, store) (tresor_coordinator_store_state{state="taken over"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Somebody else has claimed store {{ $labels.store }} of vault {{ $labels.vault }}"
          runbook_url: docs/runbooks/TresorStoreTakenOver.md
