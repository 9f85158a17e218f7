# increase() misses the events between a daemon's start and its first scrape. So each rule on a counter also fires for a daemon that is
# younger than the range, and whose counter is not 0.
groups:
  - name: d7y
    rules:
      - alert: D7yReadsFail
        expr: |
          increase(d7y_snapshotter_reads_total{result="Failed"}[10m]) > 0
          or (d7y_snapshotter_reads_total{result="Failed"} > 0 and ignoring (result) d7y_snapshotter_uptime_seconds < 10 * 60)
        labels: {severity: critical}
        annotations: {summary: "Containers on {{ or $labels.node $labels.instance }} got I/O errors. Run d7y doctor on that node."}
      - alert: D7yStartsFail
        expr: |
          increase(d7y_snapshotter_stranded_starts_total[10m]) > 0
          or (d7y_snapshotter_stranded_starts_total > 0 and d7y_snapshotter_uptime_seconds < 10 * 60)
        labels: {severity: critical}
        annotations: {summary: "Containers on {{ or $labels.node $labels.instance }} could not get their layers. Run d7y doctor on that node."}
      - alert: D7ySnapshotterDown
        expr: d7y_peer_snapshotter_down == 1
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "The snapshotter on {{ or $labels.node $labels.instance }} does not work, so containers cannot start. Run d7y doctor on that node."}
      - alert: D7yPeerDown
        # The second series marks the targets that are peers, whatever their job is called. A deleted node has no `up`.
        expr: up == 0 and last_over_time(d7y_peer_uptime_seconds[24h])
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The peer on {{ or $labels.node $labels.instance }}{{ with $labels.pod }} (pod {{ . }}){{ end }} does not answer. Check that node, and run d7y doctor there."}
      - alert: D7yVolumesFail
        expr: increase(d7y_snapshotter_volume_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Model volumes on {{ or $labels.node $labels.instance }} fail with {{ $labels.reason }}. The pods' Events have the fix."}
      - alert: D7yPreheatFailed
        expr: max by (peer) (d7y_manager_preheat_failure_timestamp_seconds > 0) > time() - 15 * 60
        labels: {severity: warning}
        annotations: {summary: "A preheat failed{{ with $labels.peer }} on {{ . }}{{ end }}. d7y job ls shows why."}
      - alert: D7yImagesAtRisk
        expr: d7y_peer_image_layers_at_risk > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Images on {{ or $labels.node $labels.instance }} cannot be downloaded completely, so containers may get I/O errors. Run d7y status on that node."}
      - alert: D7yNodeNotReady
        # This metric comes from kube-state-metrics, whose own labels change when it restarts.
        expr: max by (node) (kube_node_status_condition{condition="D7yReady", status="false"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "d7y is not ready on {{ $labels.node }}. kubectl describe node shows why."}
      - alert: D7yPeerWithoutScheduler
        expr: d7y_peer_scheduler_connected == 0 unless d7y_peer_standalone == 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The peer on {{ or $labels.node $labels.instance }}{{ with $labels.pod }} (pod {{ . }}){{ end }} has no scheduler, so it cannot find other nodes."}
      - alert: D7yMemberMissing
        # No manager is expected if every peer uses gossip or is standalone.
        expr: |
          max by (kind) (d7y_manager_members) == 0
          or (absent(d7y_manager_members)
            unless count(d7y_peer_gossip_members or d7y_peer_standalone == 1) == count(d7y_peer_scheduler_connected))
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The manager is down, or no scheduler or no seed reports to it."}
      - alert: D7yStoreFull
        expr: |
          increase(d7y_peer_store_full_total[15m]) > 0
          or (d7y_peer_store_full_total > 0 and d7y_peer_uptime_seconds < 15 * 60)
        labels: {severity: warning}
        annotations: {summary: "The store on {{ or $labels.node $labels.instance }}{{ with $labels.pod }} (pod {{ . }}){{ end }} is full. Raise store.limit or add disk space."}
      - alert: D7yCorruptData
        expr: |
          increase(d7y_peer_damaged_chunks_total[60m]) > 0
          or (d7y_peer_damaged_chunks_total > 0 and d7y_peer_uptime_seconds < 60 * 60)
          or increase(d7y_scheduler_quarantines_total[60m]) > 0
          or (d7y_scheduler_quarantines_total > 0 and d7y_scheduler_uptime_seconds < 60 * 60)
        labels: {severity: warning}
        annotations: {summary: "A daemon on {{ or $labels.node $labels.instance }}{{ with $labels.pod }} (pod {{ . }}){{ end }} has found corrupt data. Its log names the affected peer; check that peer's disk and memory."}
