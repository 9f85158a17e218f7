# Cases for `promtool test rules`, with one sample a minute. The risk on n2 ends by itself.
rule_files: [../../deploy/helm/files/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'd7y_peer_image_layers_at_risk{instance="n1"}', values: 0 1 1 1 2 2 2 0 }
      - { series: 'd7y_peer_image_layers_at_risk{instance="n2"}', values: 0 1 1 1 0 0 0 0 }
    alert_rule_test:
      - { alertname: D7yImagesAtRisk, eval_time: 5m }
      - alertname: D7yImagesAtRisk
        eval_time: 6m
        exp_alerts:
          - exp_labels: { instance: n1, severity: warning }
            exp_annotations:
              summary: Images on n1 cannot be downloaded completely, so containers may get I/O errors. Run d7y status on that node.
      - { alertname: D7yImagesAtRisk, eval_time: 7m }
