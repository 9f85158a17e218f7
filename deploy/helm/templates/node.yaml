{{- $node := .Values.node }}
{{- $isMirror := eq .Values.mode "mirror" }}
{{- $hasEndpoints := has true (values $node.endpoints) }}
{{- $gossip := .Values.gossip }}
{{- $credential := ternary "{name: secrets, mountPath: /etc/d7y-secrets, readOnly: true}" "{name: token, mountPath: /var/run/secrets/d7y, readOnly: true}" $gossip.enabled }}
{{- $certs := compact (splitList ":" .Values.mirror.certsDirectory) }}
{{- /* containerd 2 and EKS search this directory too. */}}
{{- if eq .Values.mirror.certsDirectory "/etc/containerd/certs.d" }}{{ $certs = append $certs "/etc/docker/certs.d" }}{{ end }}
{{- /* The agent reads containerd's config.toml in this directory. */}}
{{- $containerd := "" }}
{{- if and $certs (eq (base (dir (first $certs))) "containerd") }}{{ $containerd = dir (first $certs) }}{{ end }}
{{- $agentProbe := "host: 127.0.0.1, port: 4005" }}
{{- define "d7y.agent" -}}
name: agent
{{ include "d7y.nodeImage" . }}
env:
  {{- range $name, $field := dict "NODE_NAME" "spec.nodeName" "NODE_IP" "status.hostIP" "POD_NAMESPACE" "metadata.namespace" "REVISION" "metadata.labels['controller-revision-hash']" }}
  - name: {{ $name }}
    valueFrom: {fieldRef: {fieldPath: {{ quote $field }}}}
  {{- end }}
  {{- if ne .Values.mode "mirror" }}
  - {name: D7Y_AGENT_POD, value: "1"}
  {{- end }}
resources: {{ toJson .Values.node.resources }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "d7y.metadata" (list . "d7y-node" "node") | nindent 2 }}
    d7y.io/mode: {{ .Values.mode }}
    {{- if $gossip.enabled }}
    d7y.io/gossip: {{ $gossip.layerTrust }}
    {{- end }}
spec:
  {{- if not $isMirror }}
  # The agent restarts the kubelet, which then reports its pods as Ready until it has probed them again.
  minReadySeconds: 10
  {{- end }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: {{ $node.parallel }}}
  selector:
    matchLabels:
      {{- include "d7y.selector" "node" | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "d7y.podLabels" (list "node" $node .) | nindent 8 }}
      {{ include "d7y.podAnnotations" (list (dict "d7y.io/config" (include "d7y.config.peer" . | sha256sum)) $node.podAnnotations) }}
    spec:
      serviceAccountName: d7y-node
      hostNetwork: true
      {{- include "d7y.pod" . | nindent 6 }}
      {{- include "d7y.placement" (list . $node) | nindent 6 }}
      {{- $affinity := $node.affinity | default dict }}
      {{- $ofNodes := $affinity.nodeAffinity | default dict }}
      affinity:
        {{- range $key, $value := omit $affinity "nodeAffinity" }}
        {{ $key }}: {{ toJson $value }}
        {{- end }}
        nodeAffinity:
          {{- with $ofNodes.preferredDuringSchedulingIgnoredDuringExecution }}
          preferredDuringSchedulingIgnoredDuringExecution: {{ toJson . }}
          {{- end }}
          requiredDuringSchedulingIgnoredDuringExecution:
            # Terms are alternatives, so each of the user's gets the chart's requirements.
            nodeSelectorTerms:
              {{- range ($ofNodes.requiredDuringSchedulingIgnoredDuringExecution).nodeSelectorTerms | default (list dict) }}
              - matchExpressions:
                  - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
                  - {key: type, operator: NotIn, values: [virtual-kubelet]}
                  {{- if not $node.controlPlane }}
                  - {key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}
                  {{- end }}
                  {{- range .matchExpressions }}
                  - {{ toJson . }}
                  {{- end }}
                {{- with .matchFields }}
                matchFields: {{ toJson . }}
                {{- end }}
              {{- end }}
      {{- if $isMirror }}
      dnsPolicy: ClusterFirstWithHostNet
      securityContext:
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - {{ include "d7y.agent" . | indent 10 | trim }}
          # A sidecar. The peer starts once this container has its key.
          restartPolicy: Always
          command:
            - d7y
            - node
            - --check-interval={{ $node.checkInterval }}
            {{- if $gossip.enabled }}
            - --gossip-secrets=/etc/d7y-secrets
            {{- end }}
            - --mirror=/run/d7y/cluster.secret
            {{- if $certs }}
            - --mirror-certs={{ join ":" $certs }}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthy, {{ $agentProbe }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          securityContext:
            {{- if $certs }}
            runAsUser: 0
            {{- end }}
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {{ $credential }}
            - {name: run, mountPath: /run/d7y}
            {{- with $containerd }}
            - {name: containerd, mountPath: {{ quote . }}, readOnly: true}
            {{- end }}
            {{- range $index, $path := $certs }}
            - {name: certs-{{ $index }}, mountPath: {{ quote $path }}}
            {{- end }}
      containers:
        - name: peer
          {{- include "d7y.nodeImage" . | nindent 10 }}
          command: [d7y-peer, --config, /etc/d7y/peer.yaml, --set, "transfer.advertise=[$(NODE_IP)]:4000"]
          env:
            - name: NODE_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            {{- range .Values.mirror.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: pieces, containerPort: 4000}
            - {name: metrics, containerPort: 4002}
          {{- include "d7y.liveness" "port: metrics" | nindent 10 }}
          {{- include "d7y.readiness" "port: metrics" | nindent 10 }}
          resources: {{ toJson .Values.mirror.resources }}
          {{- include "d7y.restrictedContainer" . | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/d7y, readOnly: true}
            {{- if $gossip.enabled }}
            - {{ $credential }}
            {{- end }}
            - {name: data, mountPath: /var/lib/d7y}
            - {name: run, mountPath: /run/d7y}
      {{- else }}
      hostPID: true
      # An agent that is changing its host finishes or rolls back first. Otherwise it stops at once.
      terminationGracePeriodSeconds: 600
      containers:
        - {{ include "d7y.agent" . | indent 10 | trim }}
          command:
            - d7y
            - node
            - --revision=$(REVISION)
            - --parallel={{ $node.parallel }}
            - --check-interval={{ $node.checkInterval }}
            {{- if $gossip.enabled }}
            - --gossip-secrets=/etc/d7y-secrets
            {{- end }}
            - --startup-taint={{ .Values.warmUp.taint }}
            - --warm-up-timeout={{ .Values.warmUp.timeout }}
            - --peer-config
            - {{ include "d7y.argument" (include "d7y.config.peer" .) }}
            - --snapshotter-config
            - {{ include "d7y.argument" (include "d7y.config.snapshotter" .) }}
            {{- if $node.configSecret }}
            - --peer-config-file=/etc/d7y/peer.yaml
            {{- end }}
          # The host's daemons listen on these ports.
          ports:
            - {name: metrics, containerPort: 4002}
            {{- with include "d7y.snapshotterPort" . }}
            - {name: snapshotter, containerPort: {{ . }}}
            {{- end }}
          {{- include "d7y.liveness" $agentProbe | nindent 10 }}
          {{- include "d7y.readiness" $agentProbe | nindent 10 }}
          securityContext: {privileged: true, runAsUser: 0, runAsGroup: 0, readOnlyRootFilesystem: true}
          volumeMounts:
            - {{ $credential }}
            {{- if $node.configSecret }}
            - {name: config, mountPath: /etc/d7y, readOnly: true}
            {{- end }}
      {{- end }}
      volumes:
        {{- if $gossip.enabled }}
        - name: secrets
          secret:
            secretName: {{ include "d7y.secret" . }}
            items:
              - {key: cluster.secret, path: cluster.secret}
              {{- if eq $gossip.layerTrust "members" }}
              - {key: index.key, path: index.key}
              {{- end }}
        {{- else }}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {audience: d7y, expirationSeconds: 3600, path: token}
        {{- end }}
        {{- if $isMirror }}
        - {name: config, configMap: {name: d7y-config, items: [{key: peer.yaml, path: peer.yaml}]}}
        - {name: data, emptyDir: {}}
        - {name: run, emptyDir: {}}
        {{- with $containerd }}
        - {name: containerd, hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- range $index, $path := $certs }}
        - {name: certs-{{ $index }}, hostPath: {path: {{ quote $path }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- else if $node.configSecret }}
        - {name: config, secret: {secretName: {{ $node.configSecret }}}}
        {{- end }}
{{- if $hasEndpoints }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "d7y.metadata" (list . "d7y-peer" "node") | nindent 2 }}
spec:
  # A client reaches the peer of its own node, even while that node's agent waits for an upgrade.
  internalTrafficPolicy: Local
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector:
    {{- include "d7y.selector" "node" | nindent 4 }}
  ports:
    - {name: http, port: 4006}
{{- end }}
{{- $classes := list }}
{{- range list $node .Values.manager .Values.scheduler .Values.seed }}
  {{- if hasPrefix "system-" .priorityClassName }}{{ $classes = append $classes .priorityClassName }}{{ end }}
{{- end }}
{{- with $classes }}
---
# GKE admits pods of a system priority class only in namespaces that have a quota for it. Elsewhere the quota has no effect.
apiVersion: v1
kind: ResourceQuota
metadata:
  {{- include "d7y.metadata" (list $ "d7y-node" "node") | nindent 2 }}
spec:
  hard: {pods: 100k}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ uniq . | toJson }}}
{{- end }}
