{{/*
Takes a list of the root context, Helm's events and the weight. A failed hook stays, so that its log can be read.
A rendered chart has Argo CD's annotations instead, so that `helm template --no-hooks` keeps the Jobs that an installation needs.
*/}}
{{- define "d7y.hook" -}}
{{- $root := first . }}
{{- $events := index . 1 }}
{{- $phase := splitList "," $events | first }}
{{- if include "d7y.connected" $root -}}
annotations:
  helm.sh/hook: {{ $events }}
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- else if not $root.Values.uninstall -}}
annotations:
  argocd.argoproj.io/hook: {{ get (dict "pre-install" "PreSync" "pre-delete" "PreDelete") $phase }}
  argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
  argocd.argoproj.io/sync-wave: {{ last . | quote }}
  {{- if eq $phase "pre-delete" }}
  helm.sh/hook: pre-delete
  {{- end }}
{{- end }}
{{- end }}

{{/* A hook's Job. Takes a dict: root, name, events, command, retries, and the rules of its own account. */}}
{{- define "d7y.job" }}
{{- $name := print "d7y-" .name }}
{{- $metadata := include "d7y.metadata" (list .root $name .name) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .root .events -3) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .root .events -3) | nindent 2 }}
rules: {{ toJson .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .root .events -2) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ .root.Release.Namespace }}}]
{{- $pod := include "d7y.jobPod" . }}
{{- $isConnected := include "d7y.connected" .root }}
{{- $isReapplied := not (or $isConnected .root.Values.uninstall) }}
{{- /* `kubectl apply` cannot change a Job's pod, so another pod needs another name. */}}
{{- if $isReapplied }}{{ $name = print $name "-" (sha256sum $pod | trunc 8) }}{{ end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "d7y.metadata" (list .root $name .name) | nindent 2 }}
  {{- include "d7y.hook" (list .root .events -1) | nindent 2 }}
    {{- if $isConnected }}
    helm.sh/hook-output-log-policy: {{ ternary "hook-succeeded,hook-failed" "hook-failed" (eq .name "uninstall") }}
    {{- end }}
spec:
  {{- if $isReapplied }}
  ttlSecondsAfterFinished: 600
  {{- end }}
  {{- /* Without hooks, the Job may start before a Secret that is applied with it. */}}
  backoffLimit: {{ if $isReapplied }}{{ max .retries 4 }}{{ else }}{{ .retries }}{{ end }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- define "d7y.jobPod" -}}
metadata:
  labels:
    {{- include "d7y.podLabels" (list .name dict .root) | nindent 4 }}
  {{ include "d7y.podAnnotations" list }}
spec:
  restartPolicy: Never
  serviceAccountName: d7y-{{ .name }}
  {{- include "d7y.pod" .root | nindent 2 }}
  {{- include "d7y.restrictedPod" . | nindent 2 }}
  {{- include "d7y.placement" (list .root .root.Values.manager) | nindent 2 }}
  containers:
    - name: {{ .name }}
      {{- include "d7y.image" .root | nindent 6 }}
      command: {{ concat (list "d7y" "kubernetes") .command | toJson }}
      resources:
        requests: {cpu: 10m, memory: 64Mi}
        {{- /* A ResourceQuota on limits refuses a pod without them. */}}
        {{- with (.root.Values.manager.resources | default dict).limits | default (.root.Values.node.resources | default dict).limits }}
        limits: {{ toJson . }}
        {{- end }}
      {{- include "d7y.restrictedContainer" . | nindent 6 }}
      {{- with .guard }}
      env:
        - name: APPLIED_WITHOUT_HOOKS
          valueFrom: {configMapKeyRef: {name: d7y-applied, key: {{ . }}, optional: true}}
      {{- end }}
{{- end }}

{{- $secret := include "d7y.secret" . }}
{{- $namespace := print "--namespace=" .Release.Namespace }}
{{- $core := list "" }}
{{- $publish := list
  (dict "apiGroups" $core "resources" (list "configmaps") "resourceNames" (list "d7y-cluster") "verbs" (list "patch"))
  (dict "apiGroups" $core "resources" (list "configmaps") "verbs" (list "create"))
}}

{{- /* The init Job withdraws a request to uninstall. */}}
{{- if not .Values.uninstall }}
{{- $command := list "init" $namespace (print "--secret=" $secret) }}
{{- $rules := append $publish (dict "apiGroups" $core "resources" (list "secrets") "resourceNames" (list $secret) "verbs" (list "get")) }}
{{- if .Values.existingSecret }}
  {{- $command = append $command "--existing" }}
{{- else }}
  {{- $rules = append $rules (dict "apiGroups" $core "resources" (list "secrets") "verbs" (list "create")) }}
{{- end }}
{{- template "d7y.job" (dict "root" . "name" "init" "events" "pre-install,pre-upgrade,pre-rollback" "command" $command "rules" $rules "retries" 0) }}
{{- end }}

{{- if eq .Values.mode "host" }}
{{- $rules := append $publish (dict "apiGroups" $core "resources" (list "pods") "verbs" (list "list")) }}
{{- $job := dict "root" . "name" "uninstall" "events" "pre-delete" "command" (list "uninstall" $namespace) "rules" $rules "retries" 1 }}
{{- $isConnected := include "d7y.connected" . }}
{{- /* With two keys, a ConfigMap that is left from rendered manifests does not disable the hook of a later Helm release. */}}
{{- $guard := ternary "rendered" "connected" (empty $isConnected) }}
{{- if not .Values.uninstall }}{{ $_ := set $job "guard" $guard }}{{ end }}
---
# Helm and Argo CD do not install this ConfigMap. A tool that does, such as kubectl, also creates the uninstall Job at once.
# That Job then finds the ConfigMap and does nothing.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "d7y.metadata" (list . "d7y-applied" "uninstall") | nindent 2 }}
  {{- if $isConnected }}
  annotations: {helm.sh/hook: test, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
  {{- else }}
  annotations:
    argocd.argoproj.io/hook: Skip
  {{- end }}
data: { {{- $guard }}: "true"}
{{- template "d7y.job" $job }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: d7y-uninstall
  {{- include "d7y.hook" (list . "pre-delete" -3) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes, pods], verbs: [list]}
  - {apiGroups: [storage.k8s.io], resources: [csidrivers], resourceNames: [d7y.io], verbs: [get, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: d7y-uninstall
  {{- include "d7y.hook" (list . "pre-delete" -2) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: d7y-uninstall}
subjects: [{kind: ServiceAccount, name: d7y-uninstall, namespace: {{ .Release.Namespace }}}]
{{- end }}
