{{- if not .Values.gossip.enabled }}
{{- $manager := .Values.manager }}
{{- $database := $manager.database }}
{{- $hasVolume := and (not $database.existingSecret) (include "d7y.persistent" .) }}
{{- $pod := dict "root" . "name" "manager" "command" (list "d7y-manager") "secrets" (list "cluster.secret" "secrets.key") }}
{{- $_ := set $pod "ports" (dict "grpc" 65003 "https" 8080 "metrics" 8001) }}
{{- /* The metrics port's /healthy would fail on all replicas at once when the database does. */}}
{{- $_ = set $pod "readiness" "port: https, scheme: HTTPS" }}
{{- if not $database.existingSecret }}
  {{- /* An emptyDir here holds the only copy of the database, so it is not marked as safe to evict. */}}
  {{- $_ = set $pod "data" ($hasVolume | empty | ternary (dict "emptyDir" dict) (dict "persistentVolumeClaim" (dict "claimName" "d7y-manager"))) }}
  {{- $_ = set $pod "mounts" (list (dict "name" "data" "mountPath" "/var/lib/d7y")) }}
{{- end }}
{{- $sources := list (dict "configMap" (dict "name" "d7y-config" "optional" true "items" (list (dict "key" "warm-up.txt" "path" "warm-up.txt") (dict "key" "follow.json" "path" "follow.json")))) }}
{{- with $database.existingSecret }}
  {{- $sources = append $sources (dict "secret" (dict "name" . "items" (list (dict "key" $database.key "path" "database-url")))) }}
{{- end }}
{{- with $manager.tlsSecret }}
  {{- $sources = append $sources (dict "secret" (dict "name" .)) }}
{{- end }}
{{- range .Values.pullSecrets }}
  {{- $items := list (dict "key" ".dockerconfigjson" "path" (print "pull-secrets/" .)) }}
  {{- $sources = append $sources (dict "secret" (dict "name" . "optional" true "items" $items)) }}
{{- end }}
{{- $_ = set $pod "sources" $sources -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "d7y.metadata" (list . "d7y-manager" "manager") | nindent 2 }}
spec:
  replicas: {{ $manager.replicas }}
  strategy:
    {{- if $database.existingSecret }}
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
    {{- else }}
    type: Recreate
    {{- end }}
  selector:
    matchLabels:
      {{- include "d7y.selector" "manager" | nindent 6 }}
  template:
    {{- include "d7y.daemon" $pod | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "d7y.metadata" (list . "d7y-manager" "manager") | nindent 2 }}
  {{- with ($manager.service).annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ ($manager.service).type | default "ClusterIP" }}
  ipFamilyPolicy: PreferDualStack
  selector:
    {{- include "d7y.selector" "manager" | nindent 4 }}
  ports:
    - {name: grpc, port: 65003}
    {{- $protocol := ternary "http" "https" (dig "rest" "plaintext" false $manager.config) }}
    - {name: https, port: 8080{{ if ($manager.ingress).enabled }}, appProtocol: {{ $protocol }}{{ end }}}
{{- if ($manager.ingress).enabled }}
{{- $host := required "manager.ingress.host is required with manager.ingress.enabled" $manager.ingress.host }}
{{- $backend := dict "nginx.ingress.kubernetes.io/backend-protocol" (upper $protocol) "alb.ingress.kubernetes.io/backend-protocol" (upper $protocol) }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "d7y.metadata" (list . "d7y-manager" "manager") | nindent 2 }}
  annotations: {{ merge dict ($manager.ingress.annotations | default dict) $backend | toJson }}
spec:
  {{- with $manager.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls: [{hosts: [{{ quote $host }}]{{ with $manager.ingress.tlsSecret }}, secretName: {{ . }}{{ end }}}]
  rules:
    - host: {{ quote $host }}
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: d7y-manager, port: {name: https}}}}]
{{- end }}
{{- if $hasVolume }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "d7y.metadata" (list . "d7y-manager" "manager") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  {{- include "d7y.claim" (list $manager.volumeSize .Values.persistence.storageClass) | nindent 2 }}
{{- end }}
{{- end }}
