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
    - {name: snapshotter, port: 4004, targetPort: snapshotter}
{{- if $monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "d7y.metadata" (list . "d7y" "metrics") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "d7y.selector" "metrics" | nindent 6 }}
  endpoints:
    {{- range list "metrics" "snapshotter" }}
    - port: {{ . }}
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
    {{- end }}
{{- end }}
{{- if $monitoring.alertRules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "d7y.metadata" (list . "d7y" "metrics") | nindent 2 }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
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
