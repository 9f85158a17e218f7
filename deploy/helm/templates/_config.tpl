{{/* Each daemon's settings in JSON: the chart's defaults, then `origin`, then the user's. */}}

{{- define "d7y.config.manager" -}}
{{- $manager := .Values.manager }}
{{- $own := dict "secrets" (dict "keyFile" "/etc/d7y/secrets.key") "origin" (deepCopy .Values.origin) }}
{{- $_ := set $own "followFile" "/etc/d7y/follow.json" }}
{{- $_ = set $own "hosts" (dict "kubernetesServiceAccount" (print .Release.Namespace "/d7y-node")) }}
{{- range $name, $port := dict "rest" 8080 "grpc" 65003 "metrics" 8001 }}{{ $_ = set $own $name (dict "listen" (print "[::]:" $port)) }}{{ end }}
{{- with $manager.pendingPods }}{{ $_ = set $own "pendingPods" (deepCopy .) }}{{ end }}
{{- with dig "hub" "endpoint" "" (.Values.node.peer | default dict) }}{{ $_ = merge $own (dict "hub" (dict "endpoint" .)) }}{{ end }}
{{- if eq .Values.mode "host" }}
  {{- /* The nodes that the DaemonSet selects. */}}
  {{- $selector := list "eks.amazonaws.com/compute-type!=fargate" "type!=virtual-kubelet" }}
  {{- if not .Values.node.controlPlane }}{{ $selector = append $selector "!node-role.kubernetes.io/control-plane" }}{{ end }}
  {{- range $key, $value := merge (dict "kubernetes.io/os" "linux") .Values.node.nodeSelector }}{{ $selector = append $selector (print $key "=" $value) }}{{ end }}
  {{- $alternatives := list }}
  {{- range dig "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" "nodeSelectorTerms" list (.Values.node.affinity | default dict) }}
    {{- $terms := list "kubernetes.io/os" }}
    {{- range .matchExpressions }}
      {{- $form := get (dict "In" "%s in (%s)" "NotIn" "%s notin (%s)" "Exists" "%s%s" "DoesNotExist" "!%s%s" "Gt" "%s>%s" "Lt" "%s<%s") .operator }}
      {{- $terms = append $terms (printf $form .key (join "," (.values | default list))) }}
    {{- end }}
    {{- $alternatives = append $alternatives (join "," $terms) }}
  {{- end }}
  {{- with $alternatives }}{{ $selector = append $selector (join "||" .) }}{{ end }}
  {{- $warmUp := .Values.warmUp }}
  {{- $_ = set $own "newNodes" (dict "hold" (dig "holdNewNodes" true $warmUp) "selector" $selector "taint" $warmUp.taint "timeout" $warmUp.timeout) }}
  {{- /* The list is in a file of its own, so that a change does not replace the pod and a database in its emptyDir. */}}
  {{- $_ = set $own "warmUp" (dict "imagesFile" "/etc/d7y/warm-up.txt") }}
{{- end }}
{{- if $manager.database.existingSecret }}
  {{- $_ = merge $own (dict "database" (dict "urlFile" "/etc/d7y/database-url") "directory" "/dev/shm/manager") }}
{{- end }}
{{- range .Values.pullSecrets }}{{ $_ = set $own "pullSecrets" (append (dig "pullSecrets" list $own) (print "/etc/d7y/pull-secrets/" .)) }}{{ end }}
{{- if $manager.tlsSecret }}{{ $_ = merge $own.rest (dict "certificate" "/etc/d7y/tls.crt" "key" "/etc/d7y/tls.key") }}{{ end }}
{{- mergeOverwrite $own (deepCopy $manager.config) | toJson }}
{{- end }}

{{- define "d7y.config.member" -}}
manager: {address: "d7y-manager.{{ .Release.Namespace }}.svc:65003"}
{{- end }}

{{- define "d7y.config.scheduler" -}}
{{- $own := dict "server" (dict "listen" "[::]:8002") "metrics" (dict "listen" "[::]:8000") }}
{{- mergeOverwrite $own (include "d7y.config.member" . | fromYaml) (deepCopy .Values.scheduler.config) | toJson }}
{{- end }}

{{/* A cache in an emptyDir shares the node's disk, and must not make the kubelet evict pods. */}}
{{- define "d7y.config.sharedDisk" -}}
store: {limit: 10GiB, keepFreePercent: 20}
{{- end }}

{{- define "d7y.config.seed" -}}
{{- $own := merge (dict "role" "seed" "origin" (deepCopy .Values.origin)) (include "d7y.config.member" . | fromYaml) }}
{{- $_ := set $own "observability" (dict "listen" (list "[::]:4002" "[::]:4003")) }}
{{- if include "d7y.persistent" . }}
  {{- /* The rest is for the file system itself. The volume may also be a directory on a larger disk. */}}
  {{- $_ = set $own "store" (dict "limit" (printf "%dMiB" (max 1 (div (mul (include "d7y.bytes" .Values.seed.volumeSize) 9) 10485760)))) }}
{{- else }}
  {{- $own = merge $own (include "d7y.config.sharedDisk" . | fromYaml) }}
{{- end }}
{{- mergeOverwrite $own (deepCopy .Values.seed.config) | toJson }}
{{- end }}

{{- define "d7y.config.peer" -}}
{{- $own := dict "origin" (deepCopy .Values.origin) "observability" (dict "listen" (list "[::]:4002" "[::]:4003")) }}
{{- range $endpoint, $enabled := .Values.node.endpoints }}
  {{- if $enabled }}{{ $_ := set $own $endpoint (dict "listen" "[::]:4006") }}{{ end }}
{{- end }}
{{- if eq .Values.mode "mirror" }}
  {{- $own = merge $own (include "d7y.config.member" . | fromYaml) (include "d7y.config.sharedDisk" . | fromYaml) }}
  {{- $_ := set $own "mirror" (dict "listen" "127.0.0.1:4001") }}
  {{- $_ = set $own "cluster" (dict "secretFile" "/run/d7y/cluster.secret") }}
  {{- /* The agent copies the node's default registry settings there. */}}
  {{- $_ = merge $own.origin (dict "certsDirectory" "/run/d7y/certs.d") }}
{{- else }}
  {{- /* The manager may see a node under a translated address. */}}
  {{- $_ := set $own "transfer" (dict "advertise" "[@NODE_IP@]:4000") }}
{{- end }}
{{- if .Values.gossip.enabled }}
  {{- $_ := set $own "gossip" (dict "layerTrust" .Values.gossip.layerTrust "listen" "[::]:4007") }}
  {{- if eq .Values.mode "mirror" }}
    {{- $_ = unset $own "manager" }}
    {{- $_ = set $own.gossip "join" (list (printf "d7y-gossip.%s.svc:4007" .Release.Namespace)) }}
    {{- $_ = set $own "indexTrust" (dict "signingKeyFile" "/etc/d7y-secrets/index.key") }}
  {{- end }}
{{- end }}
{{- mergeOverwrite $own (deepCopy .Values.node.peer) | toJson }}
{{- end }}

{{- define "d7y.config.snapshotter" -}}
{{- $kubelets := list "/var/lib/k0s/kubelet" "/var/snap/microk8s/common/var/lib/kubelet" "/var/lib/kubelet" }}
{{- $own := dict "volumes" (dict "kubeletDirectories" $kubelets) "metrics" (dict "listen" "[::]:4004") }}
{{- mergeOverwrite $own (deepCopy .Values.node.snapshotter) | toJson }}
{{- end }}

{{/* The snapshotter's metrics port. Empty if there is no snapshotter, or if other hosts cannot reach its port. */}}
{{- define "d7y.snapshotterPort" -}}
{{- $listen := dig "metrics" "listen" "" (include "d7y.config.snapshotter" . | fromJson) | default "" }}
{{- if and (eq .Values.mode "host") (not (regexMatch `^(127\.|\[::1\])` $listen)) }}{{ regexFind `\d+$` $listen }}{{ end }}
{{- end }}

{{/* Makes JSON a container's argument, in which Kubernetes expands $(NAME). */}}
{{- define "d7y.argument" -}}
{{ . | replace "$" "$$" | replace "@NODE_IP@" "$(NODE_IP)" | toJson }}
{{- end }}
