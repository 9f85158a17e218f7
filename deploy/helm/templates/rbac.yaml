{{- $isHost := eq .Values.mode "host" }}
{{- $gossip := .Values.gossip.enabled }}
{{- range ternary (list "node") (list "manager" "scheduler" "seed" "node") $gossip }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "d7y.metadata" (list $ (print "d7y-" .) .) | nindent 2 }}
  # If the policy in fixed.yaml refuses this object, Argo CD stops before it has changed or pruned any other.
  annotations: {{ merge (dict "argocd.argoproj.io/sync-wave" "-1") (((get $.Values .).serviceAccount).annotations | default dict) | toJson }}
{{- end }}
{{- if not $gossip }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y-manager" "manager") | nindent 2 }}
rules:
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  # For the Nodes of a gate's pods.
  - {apiGroups: [node.k8s.io], resources: [runtimeclasses], verbs: [list]}
  - {apiGroups: [resource.k8s.io], resources: [deviceclasses], verbs: [list]}
  {{- if $isHost }}
  - {apiGroups: [""], resources: [nodes], verbs: [watch, patch]}
  {{- end }}
  {{- if dig "pendingPods" "enabled" false (include "d7y.config.manager" . | fromJson) }}
  - {apiGroups: [""], resources: [pods], verbs: [watch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y-manager" "manager") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: d7y-manager}
subjects: [{kind: ServiceAccount, name: d7y-manager, namespace: {{ .Release.Namespace }}}]
---
# This account has no rights in Kubernetes. The manager lets the bearer of one of its tokens preheat.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "d7y.metadata" (list . "d7y-preheat" "preheat") | nindent 2 }}
automountServiceAccountToken: false
---
# Bind this role to the users and service accounts that run `d7y preheat`.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "d7y.metadata" (list . "d7y-preheat" "preheat") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [serviceaccounts/token], resourceNames: [d7y-preheat], verbs: [create]}
  - {apiGroups: [""], resources: [services/proxy], resourceNames: ["https:d7y-manager:https"], verbs: [get, create, delete]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "d7y.metadata" (list . "d7y-node" "node") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [d7y-cluster], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [services], resourceNames: [{{ ternary "d7y-gossip" "d7y-manager" $gossip }}], verbs: [get]}
  {{- if $isHost }}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, create, patch, delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "d7y.metadata" (list . "d7y-node" "node") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: d7y-node}
subjects: [{kind: ServiceAccount, name: d7y-node, namespace: {{ .Release.Namespace }}}]
---
# A role cannot be limited to the pod's own Node. The policy in own-node.yaml does that.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y-node" "node") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  {{- if $isHost }}
  - {apiGroups: [""], resources: [nodes, nodes/status], verbs: [patch]}
  # To find the pods that a restart of the kubelet would end, their probes, and the namespaces that want complete images.
  - {apiGroups: [""], resources: [pods], verbs: [get, list]}
  - {apiGroups: [""], resources: [namespaces], verbs: [get]}
  # For model volumes whose endpoint is a Service.
  - {apiGroups: [""], resources: [services], verbs: [get]}
  {{- end }}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y-node" "node") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: d7y-node}
subjects: [{kind: ServiceAccount, name: d7y-node, namespace: {{ .Release.Namespace }}}]
