{{- if eq .Values.mode "host" }}
# The agents' role allows any patch of any Node. Without this policy, root on one node could draw all pods and their Secrets to it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y-node" "node") | nindent 2 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [nodes, nodes/status], operations: [UPDATE]}
  matchConditions:
    - name: agent
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:d7y-node'
  variables:
    # Each comparison runs in both directions, so it finds additions and removals. `dyn` lets it cover fields that Kubernetes adds later.
    - name: pairs
      expression: "[[dyn(object), dyn(oldObject)], [dyn(oldObject), dyn(object)]]"
    - name: closedTaint
      expression: "'status-taint.cluster-autoscaler.kubernetes.io/d7y-unavailable'"
    - name: startupTaints
      expression: "['startup-taint.cluster-autoscaler.kubernetes.io/d7y', 'readiness.k8s.io/d7y', '{{ .Values.warmUp.taint }}']"
  validations:
    - expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'].orValue([]) == [object.metadata.name]
      reason: Forbidden
      message: a d7y agent may change only the Node on which its pod runs
    {{- range $field, $key := dict "labels" "d7y.io/installed" "annotations" "d7y.io/revision" }}
    - expression: >-
        variables.pairs.all(pair, pair[0].metadata.?{{ $field }}.orValue({}).all(key,
          key == '{{ $key }}' || pair[0].metadata.?{{ $field }}[?key] == pair[1].metadata.?{{ $field }}[?key]))
      reason: Forbidden
      message: a d7y agent may change no {{ $field }} except {{ $key }}
    {{- end }}
    - expression: >-
        object.spec.?taints.orValue([]).all(taint, taint in oldObject.spec.?taints.orValue([]) ||
          (taint.key == variables.closedTaint && taint.effect == 'NoSchedule')) &&
        oldObject.spec.?taints.orValue([]).all(taint, taint in object.spec.?taints.orValue([]) ||
          taint.key == variables.closedTaint || taint.key in variables.startupTaints)
      reason: Forbidden
      message: a d7y agent may change no taints except those of d7y
    - expression: >-
        variables.pairs.all(pair, pair[0].status.?conditions.orValue([]).all(condition,
          condition.type == 'D7yReady' || condition in pair[1].status.?conditions.orValue([])))
      reason: Forbidden
      message: a d7y agent may change no conditions except D7yReady
    {{- range $part, $exempt := dict "metadata" (list "labels" "annotations" "managedFields") "spec" (list "taints") "status" (list "conditions") }}
    - expression: >-
        variables.pairs.all(pair, pair[0].{{ $part }}.all(field,
          field in {{ toJson $exempt }} || pair[0].{{ $part }}[?field] == pair[1].{{ $part }}[?field]))
      reason: Forbidden
      message: a d7y agent may not change this field of the Node's {{ $part }}
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "d7y.clusterMetadata" (list . "d7y-node" "node") | nindent 2 }}
spec:
  policyName: d7y-node
  validationActions: [Deny]
{{- end }}
