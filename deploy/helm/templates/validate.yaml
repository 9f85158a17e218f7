{{/*
Rejects values that values.schema.json cannot, and renders nothing.
The daemons' keys and types are in files/configuration.txt, which a test generates from the configuration reference.
*/}}

{{/* Takes a dict: value, key (in the daemon's file), types (by key) and path (in the values). */}}
{{- define "d7y.check" }}
  {{- $type := get .types .key }}
  {{- if kindIs "invalid" .value }}
  {{- else if and (eq $type "section") (kindIs "map" .value) }}
    {{- /* A section without listed keys, such as labels, takes any. */}}
    {{- range $name, $value := ternary .value dict (hasKey .types (print .key ".")) }}
      {{- $key := print $.key "." $name }}
      {{- if not (hasKey $.types $key) }}{{ fail (printf "%s.%s is not a setting; see docs/reference/configuration.md" $.path $name) }}{{ end }}
      {{- template "d7y.check" (dict "value" $value "key" $key "types" $.types "path" (print $.path "." $name)) }}
    {{- end }}
  {{- else if and (hasPrefix "list of " $type) (kindIs "slice" .value) }}
    {{- $_ := set .types (print .key "[]") (trimPrefix "list of " $type) }}
    {{- range $index, $value := .value }}
      {{- template "d7y.check" (dict "value" $value "key" (print $.key "[]") "types" $.types "path" (printf "%s[%d]" $.path $index)) }}
    {{- end }}
  {{- else }}
    {{- /* Patterns for a value in JSON. */}}
    {{- $patterns := dict "boolean" `true|false` "integer" `\d+` "number" `[\d.e-]+` "text" `".*"` "secret" `".*"` }}
    {{- $_ := set $patterns "size" `\d+|"[\d.]+ *(?i)([kmgtp]i?)?b?"` }}
    {{- $_ = set $patterns "duration" `"([\d.]+ *[a-zA-Zµ]+ *)+"` }}
    {{- $pattern := get $patterns $type }}
    {{- if hasPrefix "`" $type }}{{ $pattern = $type | replace "`" `"` | replace ", " "|" }}{{ end }}
    {{- if not (regexMatch (printf "^(%s)$" $pattern) (toJson .value)) }}
      {{- fail (printf "%s is invalid; its type is: %s" .path $type) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $types := dict }}
{{- $daemon := "" }}
{{- range .Files.Lines "files/configuration.txt" }}
  {{- if hasPrefix "## " . }}
    {{- $daemon = trimPrefix "## " . }}
  {{- else if hasPrefix "| `" . }}
    {{- $key := $daemon }}
    {{- range splitList "." (index (splitList "`" .) 1) }}
      {{- $_ := set $types $key "section" }}
      {{- $_ = set $types (print $key ".") "has keys" }}
      {{- $key = print $key "." . }}
    {{- end }}
    {{- $_ := set $types $key (index (splitList " | " .) 1) }}
  {{- end }}
{{- end }}

{{- with .Values }}
  {{- range list
    (list .origin "origin" "d7y-peer.origin")
    (list .manager.config "manager.config" "d7y-manager")
    (list .scheduler.config "scheduler.config" "d7y-scheduler")
    (list .seed.config "seed.config" "d7y-peer")
    (list .node.peer "node.peer" "d7y-peer")
    (list .node.snapshotter "node.snapshotter" "d7y-snapshotter")
  }}
    {{- template "d7y.check" (dict "value" (index . 0) "path" (index . 1) "key" (index . 2) "types" $types) }}
  {{- end }}

  {{- if and (gt (int .manager.replicas) 1) (not .manager.database.existingSecret) }}
    {{- fail "manager.replicas can exceed 1 only with manager.database.existingSecret, because replicas cannot share SQLite" }}
  {{- end }}
  {{- if and .gossip.enabled (not .gossip.layerTrust) }}
    {{- fail "gossip.layerTrust is required with gossip.enabled; set members or listed (see docs/explanation/modes.md)" }}
  {{- end }}
  {{- if and .gossip.enabled .warmUp.images }}
    {{- fail "warmUp.images needs the manager, and so cannot be combined with gossip.enabled" }}
  {{- end }}
  {{- if and .gossip.enabled (or .follow (.manager.ingress).enabled) }}
    {{- fail "follow and manager.ingress need the manager, and so cannot be combined with gossip.enabled" }}
  {{- end }}
  {{- range .warmUp.images }}
    {{- $reference := `(oci://)?((localhost|[\w-]*[.:\[][\w.:\]-]*)/)?[a-z0-9]+([._/-]+[a-z0-9]+)*(:\w[\w.-]{0,127})?(@sha256:[0-9a-f]{64})?` }}
    {{- if not (regexMatch (printf "^(%s|https?://.+/v2/.+/manifests/.+)$" $reference) .) }}
      {{- fail (printf "warmUp.images: %q is not the name of an image, such as registry.example/team/app:1.2" .) }}
    {{- end }}
  {{- end }}
  {{- if and .gossip.enabled (gt (int .seed.replicas) 1) }}
    {{- fail "seed.replicas cannot be combined with gossip.enabled, because the chart then runs no seeds" }}
  {{- end }}
  {{- if and (not .gossip.enabled) (dig "gossip" "join" list .node.peer) }}
    {{- fail "node.peer.gossip.join needs gossip.enabled" }}
  {{- end }}
  {{- if and .uninstall (include "d7y.connected" $) }}
    {{- fail "uninstall is only for rendered manifests; run helm uninstall instead" }}
  {{- end }}
  {{- if and (eq .mode "mirror") (not (hasPrefix "/var/lib/d7y/" (print (dig "store" "directory" "" .node.peer | default "/var/lib/d7y") "/"))) }}
    {{- fail "node.peer.store.directory works only in host mode; in mirror mode, the cache is in the pod's emptyDir" }}
  {{- end }}
  {{- if and (eq .mode "mirror") .node.configSecret }}
    {{- fail "node.configSecret works only in host mode; use mirror.extraEnv" }}
  {{- end }}
  {{- if not (or .node.configSecret .mirror.extraEnv) }}
    {{- if and .node.endpoints.proxy (not (or (dig "proxy" "login" "" .node.peer) (dig "proxy" "open" false .node.peer))) }}
      {{- fail "node.endpoints.proxy needs proxy.login or proxy.open in node.peer or node.configSecret" }}
    {{- end }}
    {{- if and .node.endpoints.s3 (not (and (dig "s3" "keys" list .node.peer) (dig "s3" "stores" list .node.peer))) }}
      {{- fail "node.endpoints.s3 needs s3.keys and s3.stores in node.peer or node.configSecret" }}
    {{- end }}
  {{- end }}
{{- end }}
