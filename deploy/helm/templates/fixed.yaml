{{/*
Refuses a change of the values that Kubernetes or the nodes cannot follow, before any object changes.
Helm compares them with the cluster's objects. For rendered manifests, the API server compares the label d7y.io/fixed.
*/}}

{{/* Converts a Kubernetes quantity to bytes. The API server rewrites 1024Mi as 1Gi. */}}
{{- define "d7y.bytes" }}
  {{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
  {{- mulf (regexFind `^[\d.]+` .) (get $units (regexFind `[A-Za-z]*$` .)) | int64 }}
{{- end }}

{{- $namespace := .Release.Namespace }}
{{- $class := .Values.persistence.storageClass }}

{{- with lookup "apps/v1" "DaemonSet" $namespace "d7y-node" }}
  {{- if ne (dig "metadata" "labels" "d7y.io/mode" "" .) $.Values.mode }}
    {{- fail "mode cannot change in an upgrade; run helm uninstall first" }}
  {{- end }}
  {{- if ne (dig "metadata" "labels" "d7y.io/gossip" "" .) (ternary $.Values.gossip.layerTrust "" $.Values.gossip.enabled) }}
    {{- fail "gossip.enabled and gossip.layerTrust cannot change in an upgrade; run helm uninstall first" }}
  {{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" $namespace "d7y-seed" }}
  {{- $advice := printf "to change %%s, first delete the seeds and their caches: kubectl -n %s delete statefulset d7y-seed --cascade=foreground" $namespace }}
  {{- if ne (empty .spec.volumeClaimTemplates) (empty (include "d7y.persistent" $)) }}
    {{- fail (printf $advice "persistence.enabled") }}
  {{- end }}
  {{- range .spec.volumeClaimTemplates }}
    {{- if ne (include "d7y.bytes" .spec.resources.requests.storage) (include "d7y.bytes" $.Values.seed.volumeSize) }}
      {{- fail (printf $advice "seed.volumeSize") }}
    {{- end }}
    {{- if ne (.spec.storageClassName | default "") $class }}
      {{- fail (printf $advice "persistence.storageClass") }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and (not .Values.gossip.enabled) (not .Values.manager.database.existingSecret) (include "d7y.persistent" .) }}
{{- with lookup "v1" "PersistentVolumeClaim" $namespace "d7y-manager" }}
  {{- $present := .spec.storageClassName | default "" }}
  {{- /* A provisioner may refuse a claim, for example one below its least size. */}}
  {{- $advice := "" }}
  {{- if eq .status.phase "Pending" }}
    {{- $advice = printf "; the claim has no volume yet, so delete it first: kubectl -n %s delete deployment,pvc d7y-manager" $namespace }}
  {{- end }}
  {{- if and $class (ne $class $present) }}
    {{- fail (printf "persistence.storageClass cannot change, because the manager's database is on the claim d7y-manager of the class %q%s" $present $advice) }}
  {{- end }}
  {{- $size := .spec.resources.requests.storage }}
  {{- $growth := sub (include "d7y.bytes" $.Values.manager.volumeSize) (include "d7y.bytes" $size) }}
  {{- if lt $growth 0 }}
    {{- fail (printf "manager.volumeSize cannot be less than the %s of the claim d7y-manager%s" $size $advice) }}
  {{- end }}
  {{- $canGrow := and $present (eq .status.phase "Bound") (lookup "storage.k8s.io/v1" "StorageClass" "" $present).allowVolumeExpansion }}
  {{- if and (gt $growth 0) (not $canGrow) }}
    {{- fail (printf "manager.volumeSize must stay %s, unless the claim d7y-manager is bound and its StorageClass has allowVolumeExpansion%s" $size $advice) }}
  {{- end }}
{{- end }}
{{- end }}

{{- if not (include "d7y.connected" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: d7y-fixed}
spec:
  failurePolicy: Ignore
  matchConstraints:
    objectSelector:
      matchLabels: {app.kubernetes.io/name: d7y}
      matchExpressions: [{key: d7y.io/fixed, operator: Exists}]
    resourceRules:
      - {apiGroups: ["*"], apiVersions: ["*"], resources: ["*"], operations: [UPDATE]}
  validations:
    - expression: >-
        !has(object.metadata.labels) || !has(oldObject.metadata.labels) ||
        !('d7y.io/fixed' in object.metadata.labels) || !('d7y.io/fixed' in oldObject.metadata.labels) ||
        object.metadata.labels['d7y.io/fixed'] == oldObject.metadata.labels['d7y.io/fixed']
      reason: Forbidden
      message: the values mode, gossip, persistence and volumeSize cannot change in an upgrade; see docs/how-to/kubernetes.md
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: d7y-fixed}
spec:
  policyName: d7y-fixed
  validationActions: [Deny]
{{- end }}
