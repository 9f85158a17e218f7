{{/* Objects have fixed names, because a cluster's nodes can belong to one release only. */}}

{{/* Takes the component's name. */}}
{{- define "d7y.selector" -}}
app.kubernetes.io/name: d7y
app.kubernetes.io/component: {{ . }}
{{- end }}

{{/* Takes a list of the component's name, its values and the root context. Users cannot replace the labels that select the pod. */}}
{{- define "d7y.podLabels" -}}
{{ include "d7y.selector" (first .) }}
{{- with omit (merge dict ((index . 1).podLabels | default dict) ((last .).Values.commonLabels | default dict)) "app.kubernetes.io/name" "app.kubernetes.io/component" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Takes a list of the root context, the object's name and the component's name, and optionally more labels. Ends within `labels`. */}}
{{- define "d7y.metadata" -}}
namespace: {{ (first .).Release.Namespace }}
{{ include "d7y.clusterMetadata" . }}
{{- end }}

{{/* The same for an object without a namespace. */}}
{{- define "d7y.clusterMetadata" -}}
{{- $root := first . -}}
name: {{ index . 1 }}
labels:
  {{- $own := dict "app.kubernetes.io/instance" $root.Release.Name "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service }}
  {{- range slice . 3 }}{{ $own = merge $own (. | default dict) }}{{ end }}
  {{- include "d7y.podLabels" (list (index . 2) (dict "podLabels" $own) $root) | nindent 2 }}
  {{- if not (include "d7y.connected" $root) }}
  d7y.io/fixed: {{ include "d7y.fixed" $root | sha256sum | trunc 16 | quote }}
  {{- end }}
{{- end }}

{{/* Prints "true" if `lookup` works: under Helm and Flux, but not under `helm template` or Argo CD. */}}
{{- define "d7y.connected" -}}
{{- if not (hasKey . "isConnected") }}{{ $_ := set . "isConnected" (lookup "v1" "Namespace" "" "kube-system" | empty | not) }}{{ end }}
{{- if .isConnected }}true{{ end }}
{{- end }}

{{/* The values that an upgrade cannot change (fixed.yaml). A change of this text blocks all upgrades of rendered manifests. */}}
{{- define "d7y.fixed" -}}
{{ .Values.mode }}
{{- if .Values.gossip.enabled }} {{ .Values.gossip.layerTrust }}
{{- else if include "d7y.persistent" . }} {{ .Values.persistence.storageClass }}
  {{- range list .Values.seed .Values.manager }} {{ include "d7y.bytes" .volumeSize }}{{ end }}
{{- end }}
{{- end }}

{{- define "d7y.secret" -}}
{{ .Values.existingSecret | default "d7y" }}
{{- end }}

{{- define "d7y.image" -}}
{{- $tag := .Values.image.tag }}
{{- if kindIs "float64" $tag }}{{ $tag = int64 $tag }}{{ end -}}
image: "{{ .Values.image.repository }}:{{ toString $tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "d7y.nodeImage" -}}
{{- $image := deepCopy .Values.image }}
{{- $_ := set $image "repository" ($image.nodeRepository | default $image.repository) }}
{{- $_ = set $image "tag" ($image.nodeTag | default $image.tag) }}
{{- include "d7y.image" (dict "Values" (dict "image" $image) "Chart" .Chart) }}
{{- end }}

{{/*
Takes a list of dicts, of which the first has priority. Pods stay out of service meshes unless `podAnnotations` say otherwise:
a mesh's sidecar keeps a Job from finishing, and may refuse the daemons on the nodes, which are not in the mesh.
*/}}
{{- define "d7y.podAnnotations" -}}
{{- $all := dict }}
{{- range append . (dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled") }}{{ $all = merge $all (. | default dict) }}{{ end -}}
annotations: {{ toJson $all }}
{{- end }}

{{/* The fields that every pod has. */}}
{{- define "d7y.pod" -}}
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* With d7y.restrictedContainer, this meets the `restricted` Pod Security Standard. */}}
{{- define "d7y.restrictedPod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "d7y.restrictedContainer" -}}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/*
Takes a list of the root context and a component's values.
The pod tolerates the startup taints, also the two by which the manager holds a new node. In a new cluster every node has one, and needs
the manager to lose it.
*/}}
{{- define "d7y.placement" -}}
{{- $values := index . 1 -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") $values.nodeSelector | toJson }}
{{- $tolerations := $values.tolerations }}
{{- range list (first .).Values.warmUp.taint "startup-taint.cluster-autoscaler.kubernetes.io/d7y" "readiness.k8s.io/d7y" | uniq }}
  {{- $tolerations = append $tolerations (dict "key" . "operator" "Exists") }}
{{- end }}
tolerations: {{ toJson $tolerations }}
{{- with $values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end }}

{{/* Takes the fields of `httpGet` for the metrics port. /healthy also fails for faults that a restart does not repair. */}}
{{- define "d7y.liveness" -}}
startupProbe:
  httpGet: {path: /alive, {{ . }}}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 300
livenessProbe:
  httpGet: {path: /alive, {{ . }}}
  periodSeconds: 20
  timeoutSeconds: 10
  failureThreshold: 6
{{- end }}

{{/* Takes the fields of `httpGet`. */}}
{{- define "d7y.readiness" -}}
readinessProbe:
  httpGet: {path: /healthy, {{ . }}}
  periodSeconds: 3
  timeoutSeconds: 10
{{- end }}

{{/* Prints "true" if the manager and the seeds have volumes. An upgrade keeps the choice that `auto` made at the installation. */}}
{{- define "d7y.persistent" -}}
{{- $enabled := toString .Values.persistence.enabled }}
{{- if ne $enabled "auto" }}
  {{- if eq $enabled "true" }}true{{ end }}
{{- else if .Values.persistence.storageClass }}true
{{- else if not (include "d7y.connected" .) }}true
{{- else }}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace "d7y-seed" }}
    {{- if .spec.volumeClaimTemplates }}true{{ end }}
  {{- else }}
    {{- $found := "" }}
    {{- range (lookup "storage.k8s.io/v1" "StorageClass" "" "").items }}
      {{- if eq (dig "metadata" "annotations" "storageclass.kubernetes.io/is-default-class" "" .) "true" }}{{ $found = "true" }}{{ end }}
    {{- end }}
    {{- if and (not $found) (not .Values.gossip.enabled) (not .Values.manager.database.existingSecret) }}
      {{- fail "the cluster has no default StorageClass, so the manager would lose its users, tokens and settings with its pod; set persistence.storageClass, or accept that with persistence.enabled=false" }}
    {{- end }}
    {{- $found }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Takes a list of the size and the StorageClass, which may be empty. */}}
{{- define "d7y.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ first . }}}
{{- with last . }}
storageClassName: {{ . }}
{{- end }}
{{- end }}

{{/*
The pod template of the manager, a scheduler or a seed. Takes a dict:
root, name (the component), command, ports (by name), readiness, secrets (keys of the cluster's Secret),
sources (more files for /etc/d7y), data (the volume named data, unless it is a StatefulSet's claim), mounts (of that volume),
and annotations. `kubectl drain` and the cluster autoscaler keep pods that have an emptyDir, so scratch files go to /dev/shm.
*/}}
{{- define "d7y.daemon" -}}
{{- $values := get .root.Values .name -}}
{{- $ca := ternary "" (.root.Values.registryCA | default "") (eq .name "scheduler") -}}
{{- $mounts := concat (.mounts | default list) ($values.extraVolumeMounts | default list) }}
{{- $volumes := $values.extraVolumes | default list }}
{{- /* The root file system is read-only, and settings may name the daemons' default directories. */}}
{{- range $name, $path := dict "d7y-lib" "/var/lib/d7y" "d7y-run" "/run/d7y" }}
  {{- $isNeeded := list $values.config $values.extraEnv | toJson | regexMatch (print $path `[/"]`) }}
  {{- range $mounts }}{{ if eq (clean .mountPath) $path }}{{ $isNeeded = false }}{{ end }}{{ end }}
  {{- if $isNeeded }}
    {{- $mounts = append $mounts (dict "name" $name "mountPath" $path) }}
    {{- $volumes = append $volumes (dict "name" $name "emptyDir" dict) }}
  {{- end }}
{{- end -}}
metadata:
  labels:
    {{- include "d7y.podLabels" (list .name $values .root) | nindent 4 }}
  {{ include "d7y.podAnnotations" (list (dict "d7y.io/config" (print (include (print "d7y.config." .name) .root) $ca | sha256sum)) $values.podAnnotations .annotations) }}
spec:
  serviceAccountName: d7y-{{ .name }}
  automountServiceAccountToken: {{ eq .name "manager" }}
  {{- include "d7y.pod" .root | nindent 2 }}
  {{- include "d7y.restrictedPod" . | nindent 2 }}
  {{- include "d7y.placement" (list .root $values) | nindent 2 }}
  {{- if $values.affinity }}
  affinity: {{ toJson $values.affinity }}
  {{- else }}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "d7y.selector" .name | nindent 16 }}
  {{- end }}
  {{- if eq .name "scheduler" }}
  terminationGracePeriodSeconds: 70
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "d7y.selector" .name | nindent 10 }}
  {{- end }}
  containers:
    - name: {{ .name }}
      {{- include "d7y.image" .root | nindent 6 }}
      command: {{ concat .command (list "--config" "/etc/d7y/config.yaml") | toJson }}
      env:
        - name: POD_IP
          valueFrom: {fieldRef: {fieldPath: status.podIP}}
        # For `d7y login` in this container.
        - {name: HOME, value: /dev/shm}
        {{- if $ca }}
        - {name: SSL_CERT_DIR, value: /etc/ssl/certs}
        - {name: SSL_CERT_FILE, value: /etc/d7y/registry-ca.crt}
        {{- end }}
        {{- if eq .name "manager" }}
        - name: D7Y_MANAGER__INITIAL_ROOT_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ include "d7y.secret" .root }}, key: root-password}}
        {{- end }}
        {{- range $values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      ports:
        {{- range $name, $port := .ports }}
        - {name: {{ $name }}, containerPort: {{ $port }}}
        {{- end }}
      {{- if and (eq .name "scheduler") (gt (int $values.replicas) 1) }}
      # Peers find a replaced scheduler within 30 s, so the next one keeps serving for longer. minReadySeconds would cover no drain.
      lifecycle: {preStop: {sleep: {seconds: 35}}}
      {{- end }}
      {{- include "d7y.liveness" "port: metrics" | nindent 6 }}
      {{- include "d7y.readiness" .readiness | nindent 6 }}
      resources: {{ toJson $values.resources }}
      {{- include "d7y.restrictedContainer" . | nindent 6 }}
      volumeMounts:
        - {name: config, mountPath: /etc/d7y, readOnly: true}
        {{- range $mounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - name: config
      projected:
        defaultMode: 288 # 0440
        sources:
          - configMap:
              name: d7y-config
              items: [{key: {{ .name }}.yaml, path: config.yaml}{{ if $ca }}, {key: registry-ca.crt, path: registry-ca.crt}{{ end }}]
          - secret:
              name: {{ include "d7y.secret" .root }}
              items:
                {{- range .secrets }}
                - {key: {{ . }}, path: {{ . }}}
                {{- end }}
          {{- range .sources }}
          - {{ toJson . }}
          {{- end }}
    {{- with .data }}
    - {{ merge (dict "name" "data") . | toJson }}
    {{- end }}
    {{- range $volumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
