# Cases for `promtool test rules`, with one sample a minute. Each alert fires for the first occurrence of its fault, and ends after it.
#
# The counters have three daemons. "running" has its first event at minute 5. "new" has one before its first scrape at minute 5.
# "restarted" had one long ago, and has another between its restart and the scrape at minute 5, so that its counter does not change.
rule_files: [../../deploy/helm/files/alerts.yaml]
tests:
  - name: d7y_snapshotter_reads_total
    interval: 1m
    input_series:
      - { series: 'd7y_snapshotter_reads_total{instance="running", result="Failed"}', values: 0x4 1x15 }
      - { series: 'd7y_snapshotter_uptime_seconds{instance="running"}', values: 9000+60x20 }
      - { series: 'd7y_snapshotter_reads_total{instance="new", result="Failed"}', values: _x5 1x15 }
      - { series: 'd7y_snapshotter_uptime_seconds{instance="new"}', values: _x5 30+60x15 }
      - { series: 'd7y_snapshotter_reads_total{instance="restarted", result="Failed"}', values: 1x20 }
      - { series: 'd7y_snapshotter_uptime_seconds{instance="restarted"}', values: 9000+60x4 30+60x15 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yReadsFail", alertstate="firing"})'
        eval_time: 4m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yReadsFail", alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{instance="running"}', value: 1 }, { labels: '{instance="new"}', value: 1 }, { labels: '{instance="restarted"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yReadsFail", alertstate="firing"})'
        eval_time: 15m
  - name: d7y_snapshotter_stranded_starts_total
    interval: 1m
    input_series:
      - { series: 'd7y_snapshotter_stranded_starts_total{instance="running"}', values: 0x4 1x15 }
      - { series: 'd7y_snapshotter_uptime_seconds{instance="running"}', values: 9000+60x20 }
      - { series: 'd7y_snapshotter_stranded_starts_total{instance="new"}', values: _x5 1x15 }
      - { series: 'd7y_snapshotter_uptime_seconds{instance="new"}', values: _x5 30+60x15 }
      - { series: 'd7y_snapshotter_stranded_starts_total{instance="restarted"}', values: 1x20 }
      - { series: 'd7y_snapshotter_uptime_seconds{instance="restarted"}', values: 9000+60x4 30+60x15 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yStartsFail", alertstate="firing"})'
        eval_time: 4m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yStartsFail", alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{instance="running"}', value: 1 }, { labels: '{instance="new"}', value: 1 }, { labels: '{instance="restarted"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yStartsFail", alertstate="firing"})'
        eval_time: 15m
  - name: d7y_peer_store_full_total
    interval: 1m
    input_series:
      - { series: 'd7y_peer_store_full_total{instance="running"}', values: 0x4 1x20 }
      - { series: 'd7y_peer_uptime_seconds{instance="running"}', values: 9000+60x25 }
      - { series: 'd7y_peer_store_full_total{instance="new"}', values: _x5 1x20 }
      - { series: 'd7y_peer_uptime_seconds{instance="new"}', values: _x5 30+60x20 }
      - { series: 'd7y_peer_store_full_total{instance="restarted"}', values: 1x25 }
      - { series: 'd7y_peer_uptime_seconds{instance="restarted"}', values: 9000+60x4 30+60x20 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yStoreFull", alertstate="firing"})'
        eval_time: 4m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yStoreFull", alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{instance="running"}', value: 1 }, { labels: '{instance="new"}', value: 1 }, { labels: '{instance="restarted"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yStoreFull", alertstate="firing"})'
        eval_time: 20m
  - name: d7y_peer_damaged_chunks_total
    interval: 1m
    input_series:
      - { series: 'd7y_peer_damaged_chunks_total{instance="running"}', values: 0x4 1x65 }
      - { series: 'd7y_peer_uptime_seconds{instance="running"}', values: 9000+60x70 }
      - { series: 'd7y_peer_damaged_chunks_total{instance="new"}', values: _x5 1x65 }
      - { series: 'd7y_peer_uptime_seconds{instance="new"}', values: _x5 30+60x65 }
      - { series: 'd7y_peer_damaged_chunks_total{instance="restarted"}', values: 1x70 }
      - { series: 'd7y_peer_uptime_seconds{instance="restarted"}', values: 9000+60x4 30+60x65 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yCorruptData", alertstate="firing"})'
        eval_time: 4m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yCorruptData", alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{instance="running"}', value: 1 }, { labels: '{instance="new"}', value: 1 }, { labels: '{instance="restarted"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yCorruptData", alertstate="firing"})'
        eval_time: 65m
  - name: d7y_scheduler_quarantines_total
    interval: 1m
    input_series:
      - { series: 'd7y_scheduler_quarantines_total{instance="running"}', values: 0x4 1x65 }
      - { series: 'd7y_scheduler_uptime_seconds{instance="running"}', values: 9000+60x70 }
      - { series: 'd7y_scheduler_quarantines_total{instance="new"}', values: _x5 1x65 }
      - { series: 'd7y_scheduler_uptime_seconds{instance="new"}', values: _x5 30+60x65 }
      - { series: 'd7y_scheduler_quarantines_total{instance="restarted"}', values: 1x70 }
      - { series: 'd7y_scheduler_uptime_seconds{instance="restarted"}', values: 9000+60x4 30+60x65 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yCorruptData", alertstate="firing"})'
        eval_time: 4m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yCorruptData", alertstate="firing"})'
        eval_time: 5m
        exp_samples: [{ labels: '{instance="running"}', value: 1 }, { labels: '{instance="new"}', value: 1 }, { labels: '{instance="restarted"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yCorruptData", alertstate="firing"})'
        eval_time: 65m
  - name: a restart of the snapshotter is not an outage
    interval: 1m
    input_series:
      - { series: 'd7y_peer_snapshotter_down{instance="dead"}', values: 0 1 1 1 0 }
      - { series: 'd7y_peer_snapshotter_down{instance="upgraded"}', values: 0 1 0 1 0 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7ySnapshotterDown", alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{ labels: '{instance="dead"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7ySnapshotterDown", alertstate="firing"})'
        eval_time: 4m
  - name: the risk on n2 ends by itself
    interval: 1m
    input_series:
      - { series: 'd7y_peer_image_layers_at_risk{instance="n1"}', values: 0 1 1 1 2 2 2 0 }
      - { series: 'd7y_peer_image_layers_at_risk{instance="n2"}', values: 0 1 1 1 0 0 0 0 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yImagesAtRisk", alertstate="firing"})'
        eval_time: 5m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yImagesAtRisk", alertstate="firing"})'
        eval_time: 6m
        exp_samples: [{ labels: '{instance="n1"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yImagesAtRisk", alertstate="firing"})'
        eval_time: 7m
    alert_rule_test:
      - alertname: D7yImagesAtRisk
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: n1, severity: warning }
            exp_annotations:
              summary: Images on n1 cannot be downloaded completely, so containers may get I/O errors. Run d7y status on that node.
  - name: kube-state-metrics restarts while a node is not ready
    interval: 1m
    input_series:
      - { series: 'kube_node_status_condition{condition="D7yReady", status="false", node="n1", instance="first"}', values: 0 1x19 stale }
      - { series: 'kube_node_status_condition{condition="D7yReady", status="false", node="n1", instance="second"}', values: _x21 1x10 0 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yNodeNotReady", alertstate="firing"})'
        eval_time: 31m
        exp_samples: [{ labels: '{node="n1"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yNodeNotReady", alertstate="firing"})'
        eval_time: 32m
  - name: a standalone peer needs no scheduler, and hides no dead manager
    interval: 1m
    input_series:
      - { series: 'd7y_peer_scheduler_connected{instance="lost"}', values: 1 0x10 1 }
      - { series: 'd7y_peer_standalone{instance="lost"}', values: 0x12 }
      - { series: 'd7y_peer_scheduler_connected{instance="alone"}', values: 0x12 }
      - { series: 'd7y_peer_standalone{instance="alone"}', values: 1x12 }
      - { series: 'd7y_manager_members{kind="seed"}', values: 1 stale _x10 1 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yPeerWithoutScheduler", alertstate="firing"})'
        eval_time: 11m
        exp_samples: [{ labels: '{instance="lost"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yPeerWithoutScheduler", alertstate="firing"})'
        eval_time: 12m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yMemberMissing", alertstate="firing"})'
        eval_time: 11m
        exp_samples: [{ labels: '{}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yMemberMissing", alertstate="firing"})'
        eval_time: 12m
  - name: two managers lose their seed
    interval: 1m
    input_series:
      - { series: 'd7y_manager_members{instance="m1", kind="seed"}', values: 1 0x10 1 }
      - { series: 'd7y_manager_members{instance="m2", kind="seed"}', values: 1 0x10 1 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yMemberMissing", alertstate="firing"})'
        eval_time: 11m
        exp_samples: [{ labels: '{kind="seed"}', value: 1 }]
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yMemberMissing", alertstate="firing"})'
        eval_time: 12m
  - name: gossip and standalone peers need no manager
    interval: 1m
    input_series:
      - { series: 'd7y_peer_scheduler_connected{instance="member"}', values: 1x12 }
      - { series: 'd7y_peer_gossip_members{instance="member"}', values: 1x12 }
      - { series: 'd7y_peer_scheduler_connected{instance="alone"}', values: 0x12 }
      - { series: 'd7y_peer_standalone{instance="alone"}', values: 1x12 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yMemberMissing", alertstate="firing"})'
        eval_time: 12m
  - name: only a peer that stays down is dead, and the alert names its node
    interval: 1m
    input_series:
      - { series: 'up{instance="192.0.2.1:4002", node="n1"}', values: 1 0x20 1 }
      - { series: 'd7y_peer_uptime_seconds{instance="192.0.2.1:4002", node="n1"}', values: 60 stale }
      - { series: 'up{instance="deleted"}', values: 1 0 0 stale }
      - { series: 'd7y_peer_uptime_seconds{instance="deleted"}', values: 60 stale }
      - { series: 'up{instance="no peer"}', values: 0x22 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yPeerDown", alertstate="firing"})'
        eval_time: 5m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yPeerDown", alertstate="firing"})'
        eval_time: 22m
    alert_rule_test:
      - alertname: D7yPeerDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { instance: "192.0.2.1:4002", node: n1, severity: critical }
            exp_annotations:
              summary: The peer on n1 does not answer. Check that node, and run d7y doctor there.
  - name: only a volume that keeps failing is reported
    interval: 1m
    input_series:
      - { series: 'd7y_snapshotter_volume_failures_total{instance="192.0.2.1:4004", node="n1", reason="Denied"}', values: 0+1x12 12x10 }
      - { series: 'd7y_snapshotter_volume_failures_total{instance="once", reason="Denied"}', values: 0 1x22 }
    promql_expr_test:
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yVolumesFail", alertstate="firing"})'
        eval_time: 10m
      - expr: 'count by (instance, node, kind) (ALERTS{alertname="D7yVolumesFail", alertstate="firing"})'
        eval_time: 19m
    alert_rule_test:
      - alertname: D7yVolumesFail
        eval_time: 11m
        exp_alerts:
          - exp_labels: { instance: "192.0.2.1:4004", node: n1, reason: Denied, severity: warning }
            exp_annotations:
              summary: Model volumes on n1 fail with Denied. The pods' Events have the fix.
  - name: a failed preheat names the peer, and not the manager's node
    interval: 1m
    input_series:
      - { series: 'd7y_manager_preheat_failure_timestamp_seconds{node="system"}', values: 0x20 }
      - { series: 'd7y_manager_preheat_failure_timestamp_seconds{node="system", peer="n1"}', values: _x2 120x18 }
    promql_expr_test:
      - expr: 'count by (peer) (ALERTS{alertname="D7yPreheatFailed", alertstate="firing"})'
        eval_time: 1m
      - expr: 'count by (peer) (ALERTS{alertname="D7yPreheatFailed", alertstate="firing"})'
        eval_time: 17m
    alert_rule_test:
      - alertname: D7yPreheatFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { peer: n1, severity: warning }
            exp_annotations:
              summary: A preheat failed on n1. d7y job ls shows why.
