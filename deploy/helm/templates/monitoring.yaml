{{- $monitoring := .Values.monitoring -}}
# Lists the metrics ports of all pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "d7y.metadata" (list . "d7y-pods" "metrics") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: d7y}
  ports:
    - {name: metrics, port: 4002, targetPort: metrics}
    {{- if include "d7y.snapshotterPort" . }}
    - {name: snapshotter, port: 4004, targetPort: snapshotter}
    {{- end }}
{{- if $monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "d7y.metadata" (list . "d7y" "metrics" $monitoring.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "d7y.selector" "metrics" | nindent 6 }}
  endpoints:
    {{- range list "metrics" "snapshotter" }}
    - port: {{ . }}
      {{- with $monitoring.interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
        # The dashboard lists instances. A node's daemons get the Node's name, and the others their pod's.
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        - {sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component, node], regex: "node;(.+)", targetLabel: instance}
    {{- end }}
{{- end }}
{{- if $monitoring.alertRules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "d7y.metadata" (list . "d7y" "metrics" $monitoring.labels) | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "d7y.metadata" (list . "d7y-dashboard" "metrics") | nindent 2 }}
    grafana_dashboard: "1"
data:
  d7y.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
