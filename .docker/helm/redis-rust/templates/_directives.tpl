{{/* The directives that the chart sets, as YAML. Kubernetes replaces each $(VARIABLE). */}}
{{- define "redis-rust.directives" -}}
{{- $port := .Values.tls.enabled | ternary "tls-port" "port" }}
{{- $name := include "redis-rust.name" . }}
{{- $nodes := printf "%s-nodes.$(NAMESPACE).svc.%s" $name .Values.clusterDomain }}
dir: /data
{{ $port }}: 6379
http-{{ $port }}: 8080

{{- with .Values.changeFeedSize }}
change-feed-size: {{ quote . }}
{{- end }}

{{- if .Values.durable }}
appendonly: "yes"
appendfsync: always
{{- end }}

{{- if .Values.tls.enabled }}
port: 0
tls-cert-file: /tls/tls.crt
tls-key-file: /tls/tls.key
tls-ca-cert-file: /tls/ca.crt
tls-auth-clients: {{ .Values.tls.requireClientCertificates | ternary "yes" "optional" | quote }}
tls-replication: "yes"
tls-cluster: "yes"
{{- end }}

{{- if ne .Values.mode "single" }}
standalone-{{ $port }}: 6380
cluster-name: {{ $name }}.$(NAMESPACE)
cluster-seeds: {{ $nodes }}
cluster-bootstrap-nodes: $(NODES)
cluster-announce-hostname: $(POD).{{ $nodes }}
cluster-announce-ip: $(POD_IP)
{{- if .Values.durable }}
min-replicas-to-ack: majority
{{- end }}
{{- end }}

{{- if eq .Values.mode "group" }}
failover-group: {{ quote .Values.group.masterName }}
sentinel-{{ $port }}: 26379
{{- else if eq .Values.mode "cluster" }}
cluster-enabled: "yes"
cluster-replicas-per-shard: {{ .Values.cluster.replicasPerShard }}
{{- end }}
{{- end }}

{{/* The directives that `config` may override. */}}
{{- define "redis-rust.defaultDirectives" -}}
protected-mode: "no"
maxmemory: 80%
appendonly: {{ .Values.storage.persistent }}
{{- if ne .Values.mode "single" }}
cluster-node-timeout: 5000
cluster-preferred-endpoint-type: hostname
{{- end }}
{{- if eq .Values.mode "cluster" }}
cluster-auto-balance: "yes"
{{- end }}
{{- end }}

{{/* The server's arguments, as a YAML list. */}}
{{- define "redis-rust.arguments" -}}
{{- $directives := include "redis-rust.defaultDirectives" . | fromYaml }}
{{- range list .Values.config (include "redis-rust.directives" . | fromYaml) }}
  {{- range $name, $value := . }}
    {{- $_ := set $directives $name $value }}
  {{- end }}
{{- end }}
{{- range $name, $value := omit $directives "rename-command" }}
  {{- /* YAML reads `yes` as a boolean, and Helm would print a large number with an exponent. */}}
  {{- if kindIs "bool" $value }}
    {{- $value = ternary "yes" "no" $value }}
  {{- else if not (kindIs "string" $value) }}
    {{- $value = toJson $value }}
  {{- end }}
- {{ printf "--%s %q" $name $value | replace "'" "''" | squote }}
{{- end }}
{{- range $command, $newName := get $directives "rename-command" | default dict }}
- {{ printf "--rename-command %q %q" $command $newName | toJson }}
{{- end }}
{{- end }}

{{/*
The options with credentials. The server itself replaces each ${VARIABLE}, which keeps the values
out of its arguments. Nodes and tools authenticate as the user `internal`, so that a change of the
clients' password cannot interrupt replication, forwarding or backups.
*/}}
{{- define "redis-rust.credentialOptions" -}}
{{- $keys := include "redis-rust.secretKeys" . | fromYaml -}}
--user internal on ~* &* +@all >${CLUSTER_SECRET}
{{- if $keys.alternateClusterSecret }} >${ALTERNATE_CLUSTER_SECRET}{{ end }}
--user metrics on >${METRICS_PASSWORD} +info +cluster|info +cluster|nodes +latency|latest +latency|histogram

{{- if $keys.password }}
--requirepass ${PASSWORD}
{{- end }}
{{- if $keys.previousPassword }}
--requirepass-old ${PREVIOUS_PASSWORD}
{{- end }}

{{- if ne .Values.mode "single" }}
--masteruser internal --masterauth ${CLUSTER_SECRET} --cluster-secret ${CLUSTER_SECRET}
{{- if $keys.alternateClusterSecret }} --cluster-secret-old ${ALTERNATE_CLUSTER_SECRET}{{ end }}
{{- end }}

{{- range $name, $user := .Values.auth.users }}
--user {{ $name }} on {{ printf ">${PASSWORD_OF_%s}" $name }} {{ $user.rules }}
{{- end }}
{{- end }}
