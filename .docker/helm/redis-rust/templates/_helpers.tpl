{{/*
The prefix of all object names. As a dependency, the chart shares its release with its parent, and
possibly with aliases of itself.
*/}}
{{- define "redis-rust.name" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if contains "/charts/" .Template.BasePath -}}
{{ .Release.Name }}-{{ .Chart.Name }}
{{- else -}}
{{ .Release.Name }}
{{- end -}}
{{- end }}

{{/* The DNS name that resolves to all nodes, including those that are not ready. */}}
{{- define "redis-rust.nodesHost" -}}
{{ include "redis-rust.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The port on which the deployment looks like a single server. */}}
{{- define "redis-rust.clientPort" -}}
{{ eq .Values.mode "single" | ternary 6379 6380 }}
{{- end }}

{{- define "redis-rust.nodeCount" -}}
{{- if eq .Values.mode "cluster" -}}
{{ mul .Values.cluster.shards (add1 .Values.cluster.replicasPerShard) }}
{{- else if eq .Values.mode "group" -}}
{{ .Values.group.nodes }}
{{- else -}}
1
{{- end -}}
{{- end }}

{{- define "redis-rust.authSecret" -}}
{{ .Values.auth.existingSecret | default (print (include "redis-rust.name" .) "-auth") }}
{{- end }}

{{- define "redis-rust.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print (include "redis-rust.name" .) "-tls") }}
{{- end }}

{{/* The credentials in use, as YAML that maps their names in `auth` to their keys in the Secret. */}}
{{- define "redis-rust.secretKeys" -}}
{{- $auth := .Values.auth }}
{{- $names := list "clusterSecret" "metricsPassword" }}
{{- $optional := list "alternateClusterSecret" }}
{{- if $auth.enabled }}
  {{- $names = append $names "password" }}
  {{- $optional = append $optional "previousPassword" }}
{{- end }}
{{- range $optional }}
  {{- if get (empty $auth.existingSecret | ternary $auth $auth.existingSecretKeys) . }}
    {{- $names = append $names . }}
  {{- end }}
{{- end }}
{{- range $names }}
{{ . }}: {{ empty $auth.existingSecret | ternary (kebabcase .) (get $auth.existingSecretKeys .) | quote }}
{{- end }}
{{- end }}

{{/* The labels that select one component. The argument is (list $ COMPONENT). */}}
{{- define "redis-rust.selector" -}}
app.kubernetes.io/name: redis-rust
app.kubernetes.io/instance: {{ include "redis-rust.name" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* An object's metadata, which ends with its labels. The argument is (list $ NAME_SUFFIX). */}}
{{- define "redis-rust.metadata" -}}
{{- $root := first . -}}
name: {{ compact (list (include "redis-rust.name" $root) (last .)) | join "-" }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "redis-rust.selector" (list $root (last . | default "server")) | nindent 2 }}
{{- end }}

{{/* The beginning of every pod's spec. */}}
{{- define "redis-rust.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.placement.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.placement.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The beginning of every container. */}}
{{- define "redis-rust.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/*
Not empty if `lookup` works, which it does not in `helm template` and Argo CD. An API server
returns a list object even if there are no items.
*/}}
{{- define "redis-rust.isConnected" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* The largest number of nodes that may have data now, or 0 if that is unknown. */}}
{{- define "redis-rust.installedNodeCount" -}}
{{- $name := include "redis-rust.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- $recorded := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-size") | dig "data" "nodes" 0 }}
{{- max $running $recorded }}
{{- end }}

{{/*
The values that the data on the volumes depends on. They annotate the volume claim template, which
is immutable, so Kubernetes refuses a change even where the chart cannot look anything up.
*/}}
{{- define "redis-rust.fixedValues" -}}
mode={{ .Values.mode }}
{{- if eq .Values.mode "group" }} group.masterName={{ .Values.group.masterName }}{{ end }}
{{- if eq .Values.mode "cluster" }} cluster.replicasPerShard={{ .Values.cluster.replicasPerShard }}{{ end }}
{{- if ne .Values.mode "single" }} tls.enabled={{ .Values.tls.enabled }}{{ end }}
{{- /* If the AOF were turned off and on again, a node would load its outdated file. */}}
{{- $appendOnly := dig "appendonly" true .Values.config | toString | lower }}
{{- if and .Values.storage.persistent (has $appendOnly (list "no" "false")) }} config.appendonly=no{{ end }}
{{- end }}

{{- define "redis-rust.storageValues" -}}
{{- with .Values.storage -}}
storage.persistent={{ .persistent }} storage.size={{ .size }} storage.className={{ .className }}
{{- end }}
{{- end }}

{{/* The options with which redis-cli connects from inside a pod of the release. */}}
{{- define "redis-rust.tlsOptions" -}}
{{- if .Values.tls.enabled }} --tls --cacert /tls/ca.crt --cert /tls/tls.crt --key /tls/tls.key{{ end }}
{{- end }}
