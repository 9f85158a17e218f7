{{- if or (not .Values.gossip.enabled) (eq .Values.mode "mirror") }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "d7y.metadata" (list . "d7y-config" "config") | nindent 2 }}
data:
  {{- if not .Values.gossip.enabled }}
  {{- range list "manager" "scheduler" "seed" }}
  {{ . }}.yaml: {{ include (print "d7y.config." .) $ | toJson }}
  {{- end }}
  warm-up.txt: {{ join "\n" .Values.warmUp.images | toJson }}
  follow.json: {{ .Values.follow | default list | toJson | toJson }}
  {{- with .Values.registryCA }}
  registry-ca.crt: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- if eq .Values.mode "mirror" }}
  peer.yaml: {{ include "d7y.config.peer" . | toJson }}
  {{- end }}
{{- end }}
