{{/* Takes the events and the weight. A failed hook stays, so that its log can be read. */}}
{{- define "d7y.hook" -}}
annotations:
  helm.sh/hook: {{ first . }}
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{/* A hook's Job. Takes a dict: root, name, events, command, retries, and either rules (for its own account) or asRoot. */}}
{{- define "d7y.job" }}
{{- $metadata := include "d7y.metadata" (list .root (print "d7y-" .name) .name) }}
{{- if .rules }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .events -2) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .events -2) | nindent 2 }}
rules: {{ toJson .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .events -1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: d7y-{{ .name }}}
subjects: [{kind: ServiceAccount, name: d7y-{{ .name }}, namespace: {{ .root.Release.Namespace }}}]
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- $metadata | nindent 2 }}
  {{- include "d7y.hook" (list .events 0) | nindent 2 }}
    helm.sh/hook-output-log-policy: {{ ternary "hook-succeeded,hook-failed" "hook-failed" (eq .name "uninstall") }}
spec:
  backoffLimit: {{ .retries }}
  template:
    metadata:
      labels:
        {{- include "d7y.selector" .name | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- if .rules }}
      serviceAccountName: d7y-{{ .name }}
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      {{- include "d7y.pod" .root | nindent 6 }}
      {{- include "d7y.restrictedPod" . | nindent 6 }}
      {{- include "d7y.placement" (list .root .root.Values.manager) | nindent 6 }}
      containers:
        - name: {{ .name }}
          {{- include "d7y.image" .root | nindent 10 }}
          command: {{ concat (list "d7y" "kubernetes") .command | toJson }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          {{- include "d7y.restrictedContainer" . | nindent 10 }}
          {{- if .asRoot }}
          env:
            - {name: HOME, value: /run/d7y}
            - {name: D7Y_MANAGER, value: "d7y-manager.{{ .root.Release.Namespace }}.svc:8080"}
            - {name: D7Y_MANAGER_CA, value: /etc/d7y/ca.crt}
          volumeMounts:
            - {name: login, mountPath: /etc/d7y, readOnly: true}
            - {name: run, mountPath: /run/d7y}
      volumes:
        - {name: run, emptyDir: {}}
        - name: login
          projected:
            sources:
              - secret: {name: {{ include "d7y.secret" .root }}, items: [{key: root-password, path: password}]}
              {{- with .root.Values.manager.tlsSecret }}
              - secret: {name: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
              {{- else }}
              - configMap: {name: d7y-cluster, items: [{key: ca.crt, path: ca.crt}]}
              {{- end }}
          {{- end }}
{{- end }}

{{- $secret := include "d7y.secret" . }}
{{- $namespace := print "--namespace=" .Release.Namespace }}
{{- $core := list "" }}
{{- $publish := dict "apiGroups" $core "resources" (list "configmaps") "resourceNames" (list "d7y-cluster") "verbs" (list "patch") }}

{{- $command := list "init" $namespace (print "--secret=" $secret) }}
{{- $creates := list "configmaps" }}
{{- if .Values.existingSecret }}{{ $command = append $command "--existing" }}{{ else }}{{ $creates = append $creates "secrets" }}{{ end }}
{{- $rules := list $publish
  (dict "apiGroups" $core "resources" $creates "verbs" (list "create"))
  (dict "apiGroups" $core "resources" (list "secrets") "resourceNames" (list $secret) "verbs" (list "get"))
}}
{{- template "d7y.job" (dict "root" . "name" "init" "events" "pre-install,pre-upgrade,pre-rollback" "command" $command "rules" $rules "retries" 0) }}

{{- if eq .Values.mode "host" }}
{{- with .Values.warmUp.images }}
{{- $command = list "as-root" "--password-file=/etc/d7y/password" "--" "cluster" "set" "default" "--warm-up" (toJson .) }}
{{- template "d7y.job" (dict "root" $ "name" "warm-up" "events" "post-install,post-upgrade,post-rollback" "command" $command "asRoot" true "retries" 6) }}
{{- end }}

{{- $rules = list $publish (dict "apiGroups" $core "resources" (list "pods") "verbs" (list "list")) }}
{{- template "d7y.job" (dict "root" . "name" "uninstall" "events" "pre-delete" "command" (list "uninstall" $namespace) "rules" $rules "retries" 1) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: d7y-uninstall
  {{- include "d7y.hook" (list "pre-delete" -2) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: d7y-uninstall
  {{- include "d7y.hook" (list "pre-delete" -1) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: d7y-uninstall}
subjects: [{kind: ServiceAccount, name: d7y-uninstall, namespace: {{ .Release.Namespace }}}]
{{- end }}
