apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "d7y.metadata" (list . "d7y-config" "config") | nindent 2 }}
data:
  {{- range list "manager" "scheduler" "seed" }}
  {{ . }}.yaml: {{ include (print "d7y.config." .) $ | toJson }}
  {{- end }}
  {{- if eq .Values.mode "mirror" }}
  peer.yaml: {{ include "d7y.config.peer" . | toJson }}
  {{- end }}
