#!/usr/bin/env python3
"""Writes the Grafana dashboards beside this file: deploy/grafana/dashboards/*.json.

Each dashboard is a list of rows, each row is a list of panels, and each panel is one line. So you find all uses of a metric by its name.

    dashboards.py            write them
    dashboards.py --check    end with 1 if the files differ from what it would write
"""
import json
import re
import sys
from pathlib import Path

FOLDER = Path(__file__).parent / "dashboards"
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
GREEN, YELLOW, RED = "green", "yellow", "red"
# Wide enough for a scrape every minute.
RATE = "$__rate_interval"


def steps(*pairs, first=GREEN):
    """Colours from values on."""
    return [{"color": first, "value": None}] + [{"color": color, "value": value} for value, color in pairs]


BAD_ABOVE_ZERO = steps((1, RED))
WARN_ABOVE_ZERO = steps((1, YELLOW))
GOOD_FROM_ONE = steps((1, GREEN), first=RED)
NEUTRAL = [{"color": "blue", "value": None}]
# Without this, a tile without data has the colour of its first threshold.
NO_DATA = {"type": "special", "options": {"match": "null+nan", "result": {"text": "No data", "color": "#808080"}}}
# The timestamp of an event that never happened is 0, so its age is above 40 years.
NEVER = {"type": "range", "options": {"from": 40 * 365 * 86400, "to": 1000 * 365 * 86400, "result": {"text": "never", "color": RED}}}


def of_cluster(expr: str) -> str:
    """Limits each series of an expression to the chosen cluster. Without a label `cluster`, the variable is empty, and matches all."""
    return re.sub(r"\b((?:tresor|process)_\w+|ALERTS)(\{)?", lambda found: found[1] + '{cluster="$cluster"' + ("," if found[2] else "}"), expr)


def panel(kind, title, description, unit, queries, thresholds=None, width=6, height=7, stack=False, top=None, bottom=None, text=None):
    """A panel; queries are expressions, or pairs of an expression and its legend."""
    queries = [queries] if isinstance(queries, (str, tuple)) else queries
    targets = []
    for number, query in enumerate(queries):
        expr, legend = (query, "") if isinstance(query, str) else query
        target = {"refId": chr(ord("A") + number), "datasource": SOURCE, "expr": of_cluster(expr), "legendFormat": legend}
        if kind in ("stat", "gauge", "table", "bargauge"):
            target["instant"] = True
        if kind == "table":
            target["format"] = "table"
        targets.append(target)
    defaults = {
        "unit": unit,
        "thresholds": {"mode": "absolute", "steps": thresholds or NEUTRAL},
        "color": {"mode": "thresholds" if kind != "timeseries" else "palette-classic"},
    }
    if top is not None:
        defaults["max"] = top
    if bottom is not None:
        defaults["min"] = bottom
    defaults["mappings"] = [NO_DATA] if kind in ("stat", "gauge", "bargauge") else []
    if any("time() -" in target["expr"] for target in targets):
        defaults["mappings"].append(NEVER)
    if text:
        defaults["mappings"] += [{"type": "value", "options": {str(value): {"text": word, "index": at} for at, (value, word) in enumerate(text)}}]
    options, overrides = {}, []
    if kind == "table":
        # A unit for all columns would turn the item `100` into 1.67 minutes.
        properties = [{"id": "unit", "value": unit}, {"id": "mappings", "value": defaults.pop("mappings")}]
        overrides = [{"matcher": {"id": "byName", "options": "Value"}, "properties": properties}]
        defaults["unit"] = "string"
    elif kind == "timeseries":
        defaults["min"] = 0 if bottom is None else bottom
        defaults["custom"] = {
            "fillOpacity": 20 if stack else 8,
            "lineWidth": 1,
            "showPoints": "never",
            "stacking": {"mode": "normal" if stack else "none", "group": "A"},
            "thresholdsStyle": {"mode": "line" if thresholds else "off"},
        }
        options = {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi", "sort": "desc"}}
    elif kind in ("stat", "gauge", "bargauge"):
        options = {"reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False}}
        if kind == "stat":
            options["colorMode"] = "background" if thresholds else "value"
        elif kind == "bargauge":
            # Grafana hides the name of a single bar, unless the panel sets one.
            defaults["displayName"] = "${__field.displayName}" if len(targets) > 1 else re.sub(r"\{\{(\w+)\}\}", r"${__field.labels.\1}", targets[0]["legendFormat"])
    return {
        "type": kind,
        "title": title,
        "description": description,
        "datasource": SOURCE,
        "targets": targets,
        "fieldConfig": {"defaults": defaults, "overrides": overrides},
        "options": options,
        "gridPos": {"w": width, "h": height},
    }


def stat(title, description, unit, query, thresholds=None, width=4, **more):
    return panel("stat", title, description, unit, query, thresholds, width, 4, **more)


def series(title, description, unit, queries, thresholds=None, width=12, stack=False, **more):
    return panel("timeseries", title, description, unit, queries, thresholds, width, 8, stack, **more)


def bars(title, description, unit, query, thresholds=None, width=12, **more):
    return panel("bargauge", title, description, unit, query, thresholds, width, 8, **more)


def table(title, description, unit, query, width=12, **more):
    hidden = dict.fromkeys(["Time", "__name__", "alertstate", "cluster", "job"], True)
    columns = {"id": "organize", "options": {"excludeByName": hidden}}
    return panel("table", title, description, unit, query, None, width, 8, **more) | {"transformations": [columns]}


def variable(name, label, query, many=True):
    query = query if name == "cluster" else of_cluster(query)
    return {
        "name": name,
        "label": label,
        "type": "query",
        "datasource": SOURCE,
        "query": {"query": query, "refId": name},
        "refresh": 2,
        "sort": 1,
        "multi": many,
        "includeAll": many,
        "allValue": ".*" if many else "",
    }


def workers(many: bool) -> list[dict]:
    """People choose workers by name. A hidden variable has their addresses."""
    addresses = variable("instance", "Address", f'label_values({W}info{{worker=~"$worker"}}, instance)', many)
    everything = {"current": {"text": "All", "value": "$__all"}} if many else {}
    return [variable("worker", "Worker", f"label_values({W}info, worker)", many), addresses | everything | {"hide": 2, "allValue": "", "skipUrlSync": True}]


def dashboard(uid, title, description, rows, variables=()):
    """Places panels from left to right, row below row."""
    panels, y, number = [], 0, 0
    for name, row in rows:
        number += 1
        panels.append({"type": "row", "id": number, "title": name, "collapsed": False, "panels": [], "gridPos": {"h": 1, "w": 24, "x": 0, "y": y}})
        y += 1
        x, tallest = 0, 0
        for one in row:
            width, height = one["gridPos"]["w"], one["gridPos"]["h"]
            if x + width > 24:
                x, y, tallest = 0, y + tallest, 0
            number += 1
            panels.append({"id": number, **one, "gridPos": {"h": height, "w": width, "x": x, "y": y}})
            x, tallest = x + width, max(tallest, height)
        y += tallest
    source = {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus", "refresh": 1}
    return {
        "uid": uid,
        "title": title,
        "description": description,
        "tags": ["tresor"],
        "schemaVersion": 38,
        "version": 1,
        "editable": True,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-24h", "to": "now"},
        "timezone": "",
        "templating": {"list": [source, variable("cluster", "Cluster", "label_values(tresor_build_info, cluster)", many=False), *variables]},
        "links": [{"type": "dashboards", "title": "Tresor", "tags": ["tresor"], "asDropdown": True, "includeVars": True, "keepTime": True, "icon": "", "tooltip": "", "targetBlank": False}],
        "annotations": {"list": []},
        "panels": panels,
    }


C, W = "tresor_coordinator_", "tresor_worker_"
# An absent series means 0 only while Prometheus hears from a process that would have it.
OR_ZERO_OF_LEADER = f"or 0 * max({C}is_leader == 1)"
OR_ZERO_OF_WORKERS = f"or 0 * max({W}info)"


def fleet():
    def state(word, title, description, thresholds):
        return stat(title, description, "short", f'max({C}items_by_state{{state="{word}"}})', thresholds)

    return dashboard("tresor-fleet", "Tresor: is everything safe?", "This page shows whether every VM is protected, and which ones are not. If everything is green, all VMs are safe.", [
        ("In ten seconds", [
            stat("Verdict", "This is the first line of `tresor status`. It also counts damaged points and stores in danger.", "short", f'max({C}verdict{{state="safe"}})', GOOD_FROM_ONE, text=[(0, "not safe"), (1, "safe")]),
            state("ok", "Safe", "These items have a schedule, and all of their conditions are true.", None),
            stat("Late", "These items had no backup in time. `tresor item list --state late` names them.", "short", f"max({C}items_late)", BAD_ABOVE_ZERO),
            stat("Failing", "The newest job of these items failed. `tresor item list --state failing` names them.", "short", f"max({C}items_failing)", BAD_ABOVE_ZERO),
            state("never", "Never backed up", "These items are protected but have no point yet. `tresor item list --state never` names them.", WARN_ABOVE_ZERO),
            state("needs_drill", "Need a drill", "No drill of these items has passed in time. `tresor report recovery` says why.", BAD_ABOVE_ZERO),
            state("at_risk", "At risk", "Another condition of these items is false or unknown. `tresor item list --state at-risk` names them.", BAD_ABOVE_ZERO),
            state("no_schedule", "No schedule", "These items are protected, but no schedule backs them up.", WARN_ABOVE_ZERO),
            stat("Damaged", "The newest point of these items is damaged.", "short", f"max({C}items_harmed)", BAD_ABOVE_ZERO),
            stat("Leader", "This says whether a coordinator leads the cluster.", "short", f"max({C}is_leader)", GOOD_FROM_ONE, text=[(0, "none"), (1, "there")]),
            stat("Coordinators to spare", "The cluster goes on working if this many more coordinators fail. With one coordinator it is always 0.", "short", f"max({C}quorum_spare)", steps((0, YELLOW), (1, GREEN), first=RED)),
            stat("Workers ready", "These workers reported in the last 25 seconds.", "short", f'max({C}workers{{state="ready"}})', GOOD_FROM_ONE),
            stat("Workers offline", "These workers have not reported for 25 seconds.", "short", f'max({C}workers{{state="silent"}})', WARN_ABOVE_ZERO),
            stat("Workers faulty", "A part of these workers' hosts does not work. `tresor status` names them and the cause.", "short", f'max({C}workers{{state="faulty"}})', WARN_ABOVE_ZERO),
            stat("Findings", "Verifies found these problems, and no later verify has found them repaired. Vaults that were never verified add nothing.", "short", f"sum(max by (vault) ({C}vault_findings)) {OR_ZERO_OF_LEADER}", BAD_ABOVE_ZERO),
            stat("Expiry", "Expiry removes old points. It stops until somebody confirms a clock that jumped, or a recovered cluster.", "short", f"max({C}expiry_stopped)", BAD_ABOVE_ZERO, text=[(0, "runs"), (1, "stopped")]),
        ]),
        ("In a minute", [
            table("VMs that are not safe", "The value is the age of the newest point.", "s", "time() - max by (item, vault, state, policy, host) (tresor_coordinator_not_safe_item_timestamp_seconds)", width=24),
            table("Conditions that are not true", "The value counts items. `tresor explain item NAME` gives the cure.", "short", f'max by (condition, state, reason) ({C}item_conditions{{state!="true"}}) > 0', width=24),
            series("Items by state", "Each item counts in one state.", "short", [(f"max by (state) ({C}items_by_state)", "{{state}}")], stack=True),
            bars("Age of the newest point, worst item of each policy", "Each bar shows the item of a policy whose newest point is the oldest.", "s", (f"time() - max by (policy) ({C}policy_point_timestamp_seconds)", "{{policy}}")),
            table("Faults of workers", "A 1 marks a fault of that kind. `tresor worker show NAME` gives the cause.", "short", f"topk(20, max by (worker, kind) ({C}worker_fault))"),
            table("Items by policy and state", "`tresor status` shows the same numbers.", "short", f"max by (policy, state) ({C}policy_items) > 0"),
            table("Alerts that fire", "Each alert has a page in docs/runbooks that tells what to do.", "short", 'ALERTS{alertname=~"Tresor.*",alertstate="firing"}'),
            series("Visible points by consistency", "`crash` means that the disks are as after a power cut.", "short", [(f"max by (consistency) ({C}points_by_consistency)", "{{consistency}}")], stack=True),
            series("Points with a mark", "Tresor removes hidden points within days. It keeps held points, whatever the retention says. `harmed` means that a verify found damage.", "short", [(f"max by (mark) ({C}points_by_mark)", "{{mark}}")]),
        ]),
        ("Running VMs", [
            stat("New", "No rule protects these VMs. `tresor item discover --standing new` names them.", "short", f'max({C}machines{{standing="new"}})', WARN_ABOVE_ZERO),
            stat("Gone", "These VMs are protected, but no worker sees them. `tresor item discover --standing gone` names them.", "short", f'max({C}machines{{standing="gone"}})', WARN_ABOVE_ZERO),
            stat("Left paused in 24 h", "These VMs paused during their backups, and did not go on.", "short", f'sum(increase({W}machines_paused_total{{outcome="left"}}[24h])) {OR_ZERO_OF_WORKERS}', BAD_ABOVE_ZERO),
            stat("Not thawed in 24 h", "A backup froze these guests, and the guest agent did not thaw them in order.", "short", f'sum(increase({W}machine_holds_total{{outcome="stuck"}}[24h])) {OR_ZERO_OF_WORKERS}', BAD_ABOVE_ZERO),
            stat("Ended early in 24 h", "These backups ended before all data was read, so that their VMs did not suffer.", "short", f"sum(increase({W}machine_jobs_ended_early_total[24h])) {OR_ZERO_OF_WORKERS}", WARN_ABOVE_ZERO),
            stat("Wrong bitmaps in 30 d", "These disks' dirty bitmaps missed changes. Backups read all data of their VMs since then.", "short", f"sum(increase({W}change_records_wrong_total[30d])) {OR_ZERO_OF_WORKERS}", BAD_ABOVE_ZERO),
            series("How disks are read", "Disks per second. changes: only what the VM has changed. Each other word is a reason to read all of the disk.", "cps", [(f"sum by (read) (rate({W}machine_disks_total[{RATE}]))", "{{read}}")], stack=True),
            series("How long guests are held", "The average time for which a backup holds a guest while it begins. Programs in the guest wait meanwhile.", "s", [(f"sum(rate({W}machine_held_seconds_total[{RATE}])) / clamp_min(sum(rate({W}machine_holds_total[{RATE}])), 0.000001)", "held")]),
        ]),
        ("Proof", [
            bars("Since the last verify of each vault", "Only verifies that read the whole vault count. For a vault without one, the time begins when the vault was added.", "s", (f"time() - max by (vault) ({C}vault_verified_timestamp_seconds or {C}vault_added_timestamp_seconds)", "{{vault}}"), steps((20 * 86400, YELLOW), (40 * 86400, RED))),
            bars("Damaged points", "These points of each vault are damaged.", "short", (f"max by (vault) ({C}vault_points_harmed)", "{{vault}}"), BAD_ABOVE_ZERO),
            bars("Key access warnings", "`tresor vault key check` tells the cause and the cure.", "short", (f"1 - min by (vault) ({C}vault_key_access_ok)", "{{vault}}"), BAD_ABOVE_ZERO),
            bars("Locked vaults", "No key manager gives the key of these vaults, so their jobs wait.", "short", (f"max by (vault) ({C}vault_key_locked)", "{{vault}}"), BAD_ABOVE_ZERO),
            bars("Immutable for", "Object locks protect the points of each vault for this long.", "s", (f"min by (vault) ({C}vault_immutable_seconds)", "{{vault}}"), steps()),
            bars("Locks behind", "These stores protect their points for less than the lock period.", "short", (f"max by (vault) ({C}vault_locks_behind)", "{{vault}}"), BAD_ABOVE_ZERO),
            bars("Tampered objects", "Somebody else has deleted or overwritten these objects.", "short", (f"max by (vault) ({C}vault_objects_tampered)", "{{vault}}"), BAD_ABOVE_ZERO),
            bars("Retained versions", "Deleted objects take this space until their locks end.", "bytes", (f"max by (vault) ({C}vault_retained_bytes)", "{{vault}}"), steps()),
            bars("Quotas", "From 100 % on, the vault's backups fail.", "percentunit", (f"max by (vault) ({C}vault_quota_used_ratio)", "{{vault}}"), steps((0.9, YELLOW), (1, RED))),
            series("Suspect items", "Ransomware may have encrypted these items.", "short", [(f"max({C}items_suspect)", "items")]),
            series("Requests for approval", "These destructive commands wait for a second person.", "short", [(f"max({C}approval_requests)", "requests")]),
            series("Catalogues behind", "Each vault has a catalogue, from which you can recover the cluster if all coordinators are lost. This shows how long it has lacked newer changes.", "s", [(f"max by (vault) ({C}vault_catalogue_behind_seconds)", "{{vault}}")], steps((6 * 3600, RED))),
            series("Audit trail", "Every change and every restore adds an entry. The graph shows entries per second.", "cps", [(f"max(rate({C}audit_entries_total[{RATE}]))", "entries")]),
        ]),
    ])


def jobs():
    quantile = lambda q, family: f"histogram_quantile({q}, sum by (le, kind) (rate({C}{family}_bucket[{RATE}]))) >= 0 or max by (kind) ({C}{family}_count) * 0"
    return dashboard("tresor-jobs", "Tresor: jobs", "This page shows which jobs run and wait, how jobs end, and how long they take.", [
        ("Now", [
            stat("Running", "Workers run these jobs now.", "short", f'max({C}jobs{{state="running"}})'),
            stat("Waiting", "These jobs wait for a worker, for their time or for another attempt.", "short", f'max({C}jobs{{state="queued"}})'),
            stat("Longest wait", "The longest time that a job has waited although it could have begun.", "s", f"max({C}jobs_longest_wait_seconds)", steps((900, YELLOW), (3600, RED))),
            stat("Failed in 24 h", "These jobs failed in all their attempts.", "short", f'round(sum(increase({C}jobs_ended_total{{outcome="failed"}}[24h]))) {OR_ZERO_OF_LEADER}', BAD_ABOVE_ZERO),
            stat("Open sessions", "In each session a worker writes to a vault or reads it.", "short", f"max({C}sessions)"),
            stat("Points", "All recovery points, including hidden ones.", "short", f"max({C}points)"),
        ]),
        ("How they end", [
            series("Backups of each night", "Each step counts the backups of 24 hours, by outcome.", "short", [(f'round(sum by (outcome) (increase({C}jobs_ended_total{{kind="backup"}}[24h])))', "{{outcome}}")], width=24, stack=True) | {"interval": "1d", "timeFrom": "14d"},
            series("Ended jobs", "Jobs that ended per second, by kind and outcome.", "cps", [(f"sum by (kind, outcome) (rate({C}jobs_ended_total[{RATE}]))", "{{kind}} {{outcome}}")]),
            series("Failed attempts by reason", "Only attempts of ended jobs count. `lost` means that the worker went offline.", "cps", [(f"sum by (kind, reason) (rate({C}attempts_failed_total[{RATE}]))", "{{kind}} {{reason}}")]),
            series("Attempts on workers", "Ended attempts per second, as the workers count them.", "cps", [(f"sum by (work, outcome) (rate({W}attempts_total[{RATE}]))", "{{work}} {{outcome}}")]),
            series("Waiting and running", "Open jobs by state, and the jobs that workers run.", "short", [(f"max by (state) ({C}jobs)", "{{state}}"), (f"sum(max by (worker) ({C}worker_jobs))", "on workers")]),
        ]),
        ("How long they take", [
            series("Duration, median", "Half of the ended jobs needed less time for their last attempt.", "s", [(quantile(0.5, "job_seconds"), "{{kind}}")]),
            series("Duration, 95 %", "95 % of the ended jobs needed less time for their last attempt.", "s", [(quantile(0.95, "job_seconds"), "{{kind}}")]),
            series("Wait until the first attempt, 95 %", "95 % of the ended jobs waited less, from the moment when they could begin.", "s", [(quantile(0.95, "job_wait_seconds"), "{{kind}}")]),
            series("Bytes of successful jobs", "`logical` is the size of the disks. `stored` is what workers put into the store.", "Bps", [(f'sum by (kind, what) (rate({C}job_bytes_total[{RATE}]))', "{{kind}} {{what}}")]),
        ]),
    ])


def throughput():
    on = '{instance=~"$instance"}'
    and_ = 'instance=~"$instance"'
    return dashboard("tresor-throughput", "Tresor: throughput", "This page shows how fast data flows, and which stage slows it down.", [
        ("Bytes", [
            series("Backup", "read: from disks. hole: zeros. known: the vault already had them. new: before compression. stored: put into the store.", "Bps", [(f"sum by (what) (rate({W}backup_bytes_total{on}[{RATE}]))", "{{what}}")]),
            series("Restore", "Bytes that restores wrote to disks and fetched from stores.", "Bps", [(f"sum by (what) (rate({W}restore_bytes_total{on}[{RATE}]))", "{{what}}")]),
            series("Verify", "Bytes that verifies have checked.", "Bps", [(f"sum(rate({W}verify_bytes_total{on}[{RATE}]))", "verified")]),
            series("Saved by dedup and compression", "known: the share of the data that the vault already had. stored of new: the size of new data after compression.", "percentunit", [
                (f'sum(rate({W}backup_bytes_total{{what="known",{and_}}}[{RATE}])) / clamp_min(sum(rate({W}backup_bytes_total{{what=~"known|new",{and_}}}[{RATE}])), 1)', "known"),
                (f'sum(rate({W}backup_bytes_total{{what="stored",{and_}}}[{RATE}])) / clamp_min(sum(rate({W}backup_bytes_total{{what="new",{and_}}}[{RATE}])), 1)', "stored of new"),
            ]),
        ]),
        ("Stages", [
            series("Segments and frames in each stage", "The average number in each stage. Jobs wait for the stage with the most: read (the disk), cut and compress (the processors), lookup (the index), pack (the store).", "short", [(f"sum by (work, stage) (rate({W}pipeline_stage_seconds_total{on}[{RATE}]))", "{{work}} {{stage}}")], stack=True),
            series("Frames in progress", "Backups are compressing these frames, or the frames wait to be packed.", "short", [(f"sum by (instance) ({W}pipeline_frames{on})", "{{instance}}")]),
        ]),
        ("Index", [
            series("Answers to backups", "Ids that backups looked up in the index. Backups store unanswered ones again.", "cps", [(f"sum by (answer) (rate({W}index_ids_total{on}[{RATE}]))", "{{answer}}"), (f"sum(rate({W}index_inserted_ids_total{on}[{RATE}]))", "inserted")]),
            series("Answers as owners of slots", "Ids that others looked up in the slots of these workers. `not_held` means that the slot belongs to another worker.", "cps", [(f"sum by (answer) (rate({W}slot_answers_total{on}[{RATE}]))", "{{answer}}"), (f"sum by (outcome) (rate({W}slot_inserts_total{on}[{RATE}]))", "insert {{outcome}}")]),
            series("Entries", "The estimated number of entries in the open index databases.", "short", [(f"sum by (instance) ({W}index_entries{on})", "{{instance}}")]),
            series("Memory of the index", "`cache` and `memtables` have a limit.", "bytes", [(f"sum by (part) ({W}index_memory_bytes{on})", "{{part}}")], stack=True),
        ]),
    ], workers(many=True))


def stores():
    of = 'store=~"$store"'
    return dashboard("tresor-stores", "Tresor: stores and cost", "This page shows the requests to each store, its answers, what it holds, what it lacks, and its garbage collection.", [
        ("Requests", [
            series("Requests", "Providers charge for these requests. Each operation may have its own price.", "reqps", [(f"sum by (operation) (rate({W}store_requests_total{{{of}}}[{RATE}]))", "{{operation}}")]),
            series("Time of a request", "The average time until a store answered.", "s", [(f"sum by (operation) (rate({W}store_request_seconds_total{{{of}}}[{RATE}])) / clamp_min(sum by (operation) (rate({W}store_requests_total{{{of},operation!=\"list\"}}[{RATE}])), 0.000001)", "{{operation}}")]),
            series("Errors", "Requests that failed. The answers `missing` and `exists` are normal and do not count.", "reqps", [(f"sum by (store, cause) (rate({W}store_errors_total{{{of},cause!~\"missing|exists\"}}[{RATE}]))", "{{store}} {{cause}}")]),
            series("Repeated and open requests", "Requests that workers repeat per second, and requests that wait for an answer.", "short", [(f"sum by (store) (rate({W}store_retries_total{{{of}}}[{RATE}]))", "{{store}} retries"), (f"sum by (store) ({W}store_requests_in_flight{{{of}}})", "{{store}} in flight")]),
        ]),
        ("Bytes", [
            series("Traffic", "Bytes of successful requests.", "Bps", [(f"sum by (store, direction) (rate({W}store_bytes_total{{{of}}}[{RATE}]))", "{{store}} {{direction}}")]),
            bars("Put into each vault", "Bytes that successful jobs put into each vault. The number does not shrink when data is deleted.", "bytes", (f"max by (vault) ({C}vault_put_bytes)", "{{vault}}")),
            bars("Room left", "Free space of the stores that are directories.", "percentunit", (f'min by (place) ({W}disk_free_bytes{{place!="worker"}} / {W}disk_size_bytes{{place!="worker"}})', "{{place}}"), steps((0.1, YELLOW), (0.2, GREEN), first=RED), top=1, bottom=0),
            stat("Requests in 30 days, at this rate", "The requests of the last day, times 30.", "short", f"sum(increase({W}store_requests_total{{{of}}}[24h])) * 30", width=12),
        ]),
        ("Tasks and costs", [
            bars("Downloads by task", "Bytes that each task has read from the stores in the last 30 days.", "bytes", (f"sum by (task) (max by (vault, store, task) ({C}store_downloaded_bytes))", "{{task}}")),
            bars("Requests by task", "Requests that each task has sent to the stores in the last 30 days.", "short", (f"sum by (task) (max by (vault, store, task) ({C}store_requests))", "{{task}}")),
            bars("Downloads next month", "Bytes that each task will read in the next 30 days, at its recent rate.", "bytes", (f"sum by (task) (max by (vault, store, task) ({C}store_forecast_downloaded_bytes))", "{{task}}")),
            bars("Cost next month", "The forecast for the next 30 days. It needs `tresor vault store set --prices`, and has the currency of those prices.", "short", (f"sum by (task) (max by (vault, store, task) ({C}store_forecast_cost))", "{{task}}")),
        ]),
        ("Space", [
            series("Stored and needed", "The size of each vault, as the newest garbage collection run found it, and how much of it the points need.", "bytes", [(f"max by (vault) ({C}vault_stored_bytes)", "{{vault}} stored"), (f"max by (vault) ({C}vault_needed_bytes)", "{{vault}} needed")]),
            bars("Will be freed", "No point needs this data. Garbage collection deletes it after a day, and after the end of older backups.", "bytes", (f"max by (vault) ({C}vault_struck_bytes)", "{{vault}}")),
            series("Freed in a day", "Bytes that garbage collection deleted in the last 24 hours.", "bytes", [(f"max by (vault) (increase({C}vault_freed_bytes_total[24h]))", "{{vault}}")]),
            bars("Failed garbage collection runs", "So many runs have failed in a row. `tresor status` tells the reason.", "short", (f"max by (vault) ({C}vault_sweep_failures)", "{{vault}}"), BAD_ABOVE_ZERO),
        ]),
        ("Copies", [
            bars("Behind", "For how long each store has lacked something that other stores of its vault have.", "s", (f"max by (vault, store) ({C}store_behind_seconds)", "{{vault}}: {{store}}"), steps((3600, YELLOW), (24 * 3600, RED))),
            bars("Points behind", "Points that a store lacks. Of a new store, these are all points.", "short", (f"max by (vault, store) ({C}store_behind_points)", "{{vault}}: {{store}}"), WARN_ABOVE_ZERO),
            series("Bytes behind", "Bytes that a store lacks.", "bytes", [(f"max by (vault, store) ({C}store_behind_bytes)", "{{vault}}: {{store}}")]),
            bars("Last read", "How long ago Tresor has read and checked every byte of a store.", "s", (f"max by (vault, store) ({C}store_read_age_seconds)", "{{vault}}: {{store}}")),
            table("States", "The state of each store. `tresor vault store list` says more.", "short", f"max by (vault, store, state) ({C}store_state)", width=24),
        ]),
        ("Vaults", [
            bars("Points", "The points of each vault, including hidden ones.", "short", (f"max by (vault) ({C}vault_points)", "{{vault}}"), width=8),
            bars("Protected items", "The protected items of each vault.", "short", (f"max by (vault) ({C}vault_items)", "{{vault}}"), width=8),
            table("Claims", "The number of a claim grows when somebody takes the vault over.", "short", f"max by (vault) ({C}vault_claim)", width=8),
        ]),
    ], [variable("store", "Store", f"label_values({W}store_requests_total, store)")])


def coordinators():
    return dashboard("tresor-coordinators", "Tresor: coordinators", "This page shows which coordinator leads, and whether the others keep up.", [
        ("Lead", [
            stat("Leaders", "So many coordinators say that they lead. There should be one.", "short", f"sum({C}is_leader)", steps((1, GREEN), (2, YELLOW), first=RED)),
            stat("To spare", "The cluster goes on working if this many more coordinators fail.", "short", f"max({C}quorum_spare)", steps((0, YELLOW), (1, GREEN), first=RED)),
            stat("Voters", "These coordinators vote.", "short", f'max({C}members{{role="voter"}})'),
            stat("Term", "The Raft term grows with every election.", "short", f"max({C}term)"),
            stat("Certificate ends in", "This is the coordinator's certificate that ends first.", "s", f"min({C}certificate_end_timestamp_seconds) - time()", steps((7 * 86400, GREEN), first=RED)),
            stat("CA ends in", "After this time the certificate of the cluster's CA ends.", "s", f"min({C}authority_end_timestamp_seconds) - time()", steps((90 * 86400, GREEN), first=RED)),
        ]),
        ("Log", [
            series("Entries", "Log entries that each coordinator applies per second.", "cps", [(f"rate({C}applied_index[{RATE}])", "{{instance}}")]),
            series("Not applied yet", "Log entries that the cluster has committed but the coordinator has not applied.", "short", [(f"{C}commit_index - {C}applied_index", "{{instance}}")], steps((10000, RED))),
            series("Behind the leader", "Log entries that a coordinator has not confirmed to the leader yet.", "short", [(f"max by (member) ({C}member_behind_entries)", "{{member}}")]),
            series("Length of the log", "Log entries since the newest snapshot.", "short", [(f"{C}commit_index - {C}first_index", "{{instance}}")]),
            series("Changes of the lead", "Elections of a new leader in a quarter of an hour.", "short", [(f"increase({C}leader_changes_total[15m])", "{{instance}}")]),
            series("Snapshots", "Snapshots that coordinators send to each other, per second.", "cps", [(f"rate({C}snapshots_total[{RATE}])", "{{instance}} {{what}}")]),
        ]),
        ("Members", [
            series("Reachable", "1 if the leader has seen the coordinator in the last two seconds.", "short", [(f"max by (member) ({C}member_reachable)", "{{member}}")], top=1),
            series("Clocks", "How far the clock of each coordinator and worker is ahead of the leader's.", "s", [(f"max by (member) ({C}member_clock_offset_seconds)", "{{member}}"), (f"max by (worker) ({C}worker_clock_offset_seconds)", "{{worker}}")], bottom=-60),
            series("Calls", "Answered calls, by code, and calls that coordinators forwarded to the leader.", "reqps", [(f"sum by (code) (rate({C}requests_total[{RATE}]))", "{{code}}"), (f"sum(rate({C}requests_forwarded_total[{RATE}]))", "forwarded")]),
            series("Refused calls", "Calls that coordinators refused, by reason.", "reqps", [(f"sum by (reason) (rate({C}requests_denied_total[{RATE}])) or sum(rate({C}requests_total[{RATE}])) * 0", "{{reason}}")]),
        ]),
        ("Room", [
            bars("Limits of the cluster", "At 100 % the cluster can make no more of these.", "percentunit", (f"max by (what) ({C}bound_used_ratio)", "{{what}}"), steps((0.8, YELLOW), (0.9, RED)), top=1, bottom=0),
            series("Free space", "Free space on the disk of each coordinator's directory.", "percentunit", [(f"{C}disk_free_bytes / {C}disk_size_bytes", "{{instance}}")], top=1),
            series("Log and state on disk", "The size of each coordinator's files.", "bytes", [(f"{C}store_bytes", "{{instance}}")]),
            series("Memory", "The resident memory of each coordinator.", "bytes", [(f"process_resident_memory_bytes * on (instance) group_left () ({C}has_leader * 0 + 1)", "{{instance}}")]),
            bars("Slots of the index", "The index has 4096 slots. Usually each is granted to a worker, which answers for it.", "short", (f"max by (state) ({C}slots)", "{{state}}"), width=6),
            bars("Slots of each worker", "The coordinators divide the slots evenly among the workers.", "short", (f"max by (worker) ({C}worker_slots)", "{{worker}}"), width=18),
        ]),
    ])


def worker():
    of = '{instance="$instance"}'
    inner = 'instance="$instance"'
    return dashboard("tresor-worker", "Tresor: one worker", "This page shows what one worker does, and what it lacks.", [
        ("Now", [
            stat("Registered", "This says whether the worker is registered with a coordinator.", "short", f"{W}registered{of}", GOOD_FROM_ONE, text=[(0, "no"), (1, "yes")]),
            stat("Coordinator last seen", "No coordinator has answered the worker for this time.", "s", f"{W}coordinator_silent_seconds{of}", steps((15, YELLOW), (30, RED))),
            stat("Jobs", "The worker runs these jobs now.", "short", f"sum({W}attempts_running{of}) or 0 * max({W}info{of})"),
            stat("Max concurrent jobs", "The worker may run this many jobs at a time.", "short", f"{W}permits{of}"),
            stat("Drained", "A drained worker gets no new jobs.", "short", f"{W}drained{of}", WARN_ABOVE_ZERO, text=[(0, "no"), (1, "yes")]),
            stat("Certificate ends in", "The worker renews its certificate ten days before the end.", "s", f"{W}certificate_end_timestamp_seconds{of} - time()", steps((7 * 86400, GREEN), first=RED)),
            table("This worker", "The worker's name, region and version.", "short", f"{W}info{of}", width=24),
        ]),
        ("Work", [
            series("Running attempts", "Running attempts, by kind of work and present stage.", "short", [(f"sum by (work, stage) ({W}attempts_running{of}) or sum({W}registered{of}) * 0", "{{work}} {{stage}}")], stack=True),
            series("Ended attempts", "Ended attempts per second, by kind of work and outcome.", "cps", [(f"sum by (work, outcome) (rate({W}attempts_total{of}[{RATE}]))", "{{work}} {{outcome}}")]),
            series("Backup", "Bytes per second, as on the page about throughput.", "Bps", [(f"sum by (what) (rate({W}backup_bytes_total{of}[{RATE}]))", "{{what}}")]),
            series("Stages", "The average number of segments and frames in each stage.", "short", [(f"sum by (work, stage) (rate({W}pipeline_stage_seconds_total{of}[{RATE}]))", "{{work}} {{stage}}")], stack=True),
            series("Duration of attempts, 95 %", "95 % of the attempts needed less time.", "s", [(f"histogram_quantile(0.95, sum by (le, work) (rate({W}attempt_seconds_bucket{of}[{RATE}]))) >= 0 or max by (work) ({W}attempt_seconds_count{of}) * 0", "{{work}}")]),
            series("Heartbeats", "The worker's heartbeats renew the leases of its jobs.", "cps", [(f"sum by (outcome) (rate({W}beats_total{of}[{RATE}]))", "{{outcome}}")]),
        ]),
        ("Running VMs", [
            series("VMs", "The VMs on the worker's host, by state.", "short", [(f"{W}machines{of}", "{{state}}")], width=8, stack=True),
            series("How disks are read", "Disks per second. changes: only what the VM has changed. Each other word is a reason to read all of the disk.", "cps", [(f"sum by (read) (rate({W}machine_disks_total{of}[{RATE}]))", "{{read}}")], width=8, stack=True),
            series("How guests are held", "Backups per second, by what became of the freeze.", "cps", [(f"sum by (outcome) (rate({W}machine_holds_total{of}[{RATE}]))", "{{outcome}}")], width=8, stack=True),
        ]),
        ("Index", [
            stat("Slots held", "The worker answers for these slots of the index.", "short", f"{W}slots_held{of}"),
            stat("Slots being read", "The worker still reads these slots from the store. A slot counts once for each vault.", "short", f"{W}slots_filling{of}", WARN_ABOVE_ZERO),
            stat("Databases open", "The worker has an index database for each vault.", "short", f"{W}indexes_open{of}"),
            stat("Entries", "The estimated number of entries in the open index databases.", "short", f"{W}index_entries{of}"),
            stat("On disk", "The size of the index databases' files.", "bytes", f"{W}index_disk_bytes{of}"),
            stat("In memory", "The memory of the index databases.", "bytes", f"sum({W}index_memory_bytes{of})"),
            series("Answers for its slots", "Ids per second that others looked up in the worker's slots.", "cps", [(f"sum by (answer) (rate({W}slot_answers_total{of}[{RATE}]))", "{{answer}}")]),
            series("Refused calls to its slots", "The worker refused these calls, because their session had ended or belonged to another cluster.", "cps", [(f"sum(rate({W}slot_calls_refused_total{of}[{RATE}]))", "refused")]),
        ]),
        ("The process", [
            series("Memory", "The worker's resident memory.", "bytes", [(f"process_resident_memory_bytes{of}", "resident")], width=8),
            series("Processors", "The worker uses this many cores.", "short", [(f"rate(process_cpu_seconds_total{of}[{RATE}])", "cores")], width=8),
            series("Disks", "The free share of the worker's disk, and of stores that are directories.", "percentunit", [(f"{W}disk_free_bytes{of} / {W}disk_size_bytes{of}", "{{place}}")], width=8, top=1),
            series("Files", "Open files, and the most that the worker may open.", "short", [(f"process_open_fds{of}", "open"), (f"process_max_fds{of}", "at most")], width=8),
            series("Stores", "Requests per second to each store.", "reqps", [(f"sum by (store) (rate({W}store_requests_total{of}[{RATE}]))", "{{store}}")], width=8),
            series("Verify findings", "Problems that the worker's verifies found, per second.", "cps", [(f"sum(rate({W}verify_findings_total{of}[{RATE}]))", "findings")], width=8),
        ]),
    ], workers(many=False))


def item():
    of = '{item="$item",vault=~"$vault"}'
    return dashboard("tresor-item", "Tresor: one item", "This page shows one item. It needs coordinators that were started with --item-metrics.", [
        ("Now", [
            table("State", "`tresor item show NAME` tells the same state, and `tresor explain item NAME` tells the reason.", "short", f"max by (item, vault, state) (tresor_item_state{of}) == 1", width=8),
            stat("Newest point", "The age of the newest point.", "s", f"time() - max(tresor_item_point_timestamp_seconds{of})", steps((86400, YELLOW), (2 * 86400, RED)), width=8),
            stat("Failed in a row", "This many jobs of the item have failed in a row.", "short", f"max(tresor_item_failures{of})", BAD_ABOVE_ZERO, width=8),
        ]),
        ("Over time", [
            series("Age of the newest point", "The age falls to zero with every backup.", "s", [(f"time() - max by (vault) (tresor_item_point_timestamp_seconds{of} > 0)", "{{vault}}")]),
            series("State", "The item is in the state that shows 1.", "short", [(f"max by (state) (tresor_item_state{of})", "{{state}}")], stack=True),
            series("Failures in a row", "The next successful backup sets this to zero.", "short", [(f"max by (vault) (tresor_item_failures{of})", "{{vault}}")]),
        ]),
    ], [
        variable("item", "Item", "label_values(tresor_item_state, item)", many=False),
        variable("vault", "Vault", 'label_values(tresor_item_state{item="$item"}, vault)'),
    ])


def recovery() -> dict:
    def drills(word: str, description: str, thresholds: list | None) -> dict:
        return stat(word.capitalize(), description, "short", f'max({C}items_by_drill{{state="{word}"}})', thresholds)

    def worst(title: str, query: str) -> dict:
        return bars(title, "The 20 worst items. Without a pass, the age counts from 1970. This needs --item-metrics.", "s", (f"topk(20, {query})", "{{item}}"))

    def plans(name: str) -> str:
        return f"max by (plan, site) ({C}plan_{name})"

    plan = "{{plan}} at {{site}}"
    return dashboard("tresor-recovery", "Tresor: proof of recovery", "This page shows whether drills have booted every VM from its backup, and whether plans can fail over.", [
        ("Items", [
            drills("passed", "These items booted from a point, and passed their checks.", None),
            drills("failed", "A drill of these items failed. `tresor report recovery` says why.", BAD_ABOVE_ZERO),
            drills("overdue", "These items have passed no drill in time.", BAD_ABOVE_ZERO),
            drills("unproven", "These items have passed no drill yet.", WARN_ABOVE_ZERO),
            drills("exempt", "A person has exempted these items from drills.", None),
            stat("Longest recovery", "The longest time to recover among the last passed drills.", "s", f"max({C}drill_longest_recovery_seconds)"),
        ]),
        ("Over time", [
            series("Items by drill", "Each protected item counts in one state.", "short", [(f"max by (state) ({C}items_by_drill)", "{{state}}")], stack=True),
            series("Drills per hour", "A job is done only if its drill passed.", "short", [(f'sum by (outcome) (increase({C}jobs_ended_total{{kind="drill"}}[1h]))', "{{outcome}}")]),
        ]),
        ("Single items", [
            worst("Age of the last pass", "time() - max by (item) (tresor_item_drill_pass_timestamp_seconds)"),
            worst("Time to recover", "max by (item) (tresor_item_drill_recovery_seconds)"),
        ]),
        ("Recovery plans", [
            stat("Ready", "`tresor recovery show PLAN` says what would hinder a failover.", "short", (plans("ready"), plan), GOOD_FROM_ONE, 6, text=[(0, "not ready"), (1, "ready")]),
            stat("Role", "The primary site holds the plan's vault.", "short", (plans("primary"), plan), None, 6, text=[(0, "standby"), (1, "primary")]),
            stat("Halted", "A run, or a VM after the boot of its host, waits for a person.", "short", (plans("halted"), plan), BAD_ABOVE_ZERO, 6, text=[(0, "no"), (1, "halted")]),
            stat("Duplicate VMs", "These VMs run at a fenced or standby site, or on two hosts.", "short", (plans("duplicate_machines"), plan), BAD_ABOVE_ZERO, 6),
            series("RPO", "The age of the oldest point that a failover would use. A standby without points has no line.", "s", [(plans("rpo_seconds"), plan), (f"max by (plan) ({C}plan_rpo_goal_seconds)", "goal of {{plan}}")]),
            series("Running VMs", "Only one site of a plan may run its VMs.", "short", [(plans("running_machines"), plan)]),
            bars("Age of the plan's last passed drill", "Without a pass at either site, the age counts from 1970.", "s", (f"time() - max by (plan) ({C}plan_drill_passed_timestamp_seconds)", "{{plan}}")),
            bars("RTO of the plan's last drill", "The duration of the last drill, or 0 unless it passed.", "s", (plans("drill_rto_seconds"), plan)),
        ]),
    ])


def main():
    boards = {"fleet": fleet(), "jobs": jobs(), "throughput": throughput(), "stores": stores(), "coordinators": coordinators(), "worker": worker(), "item": item(), "recovery": recovery()}
    stale = []
    for name, board in boards.items():
        path = FOLDER / f"{name}.json"
        text = json.dumps(board, indent=1) + "\n"
        if "--check" in sys.argv:
            if not path.exists() or path.read_text() != text:
                stale.append(path.name)
        else:
            FOLDER.mkdir(exist_ok=True)
            path.write_text(text)
    if stale:
        sys.exit(f"not what dashboards.py writes: {', '.join(stale)}")


main()
