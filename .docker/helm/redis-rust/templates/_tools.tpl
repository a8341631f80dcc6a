{{/*
The template of a pod that runs `redis-cli --cluster`. The argument is a dict with these keys:

  root           the chart's context
  name           the component
  args           the arguments after --cluster
  initArgs       optional: those of a command that runs first
  restartPolicy  Never for a Job, and Always for a Deployment
  store          optional: the values under backup, archive or restore
  volumes        optional: volume sources by name, each of which is mounted at /NAME
  isHook         whether the pod may run before the release's Secrets exist
*/}}
{{- define "redis-rust.toolPod" -}}
{{- $values := .root.Values }}
{{- $selector := include "redis-rust.selector" (list .root .name) }}
{{- $volumes := .volumes | default dict }}
{{- $_ := set . "key" (include "redis-rust.secretKeys" .root | fromYaml).clusterSecret }}
{{- if not .isHook }}
  {{- /* A file is read for each connection, so a running tool follows a rotation. */}}
  {{- $items := list (dict "key" .key "path" "password") }}
  {{- $_ := set $volumes "auth" (dict "secret" (dict "secretName" (include "redis-rust.authSecret" .root) "items" $items)) }}
{{- end }}
{{- if $values.tls.enabled }}
  {{- $secret := dict "secretName" (include "redis-rust.tlsSecret" .root) "optional" (not (empty .isHook)) }}
  {{- $_ := set $volumes "tls" (dict "secret" $secret) }}
{{- end }}
{{- with dig "store" "claim" "" . }}
  {{- $_ := set $volumes "data" (dict "persistentVolumeClaim" (dict "claimName" .)) }}
{{- end }}
{{- $_ := set . "volumes" $volumes -}}

metadata:
  labels: {{- merge (fromYaml $selector) $values.podLabels | toYaml | nindent 4 }}
  {{- with $values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "redis-rust.pod" .root | nindent 2 }}
  restartPolicy: {{ .restartPolicy }}
  tolerations:
    # By default, a pod would wait for five minutes on a failed machine.
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
    {{- with $values.placement.tolerations }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- with .initArgs }}
  initContainers:
    - {{ include "redis-rust.toolContainer" (list $ .) | indent 6 | trim }}
  {{- end }}
  containers:
    - {{ include "redis-rust.toolContainer" (list . .args) | indent 6 | trim }}
  {{- with $volumes }}
  volumes:
    {{- range $name, $source := . }}
    - name: {{ $name }}
      {{- toYaml $source | nindent 6 }}
    {{- end }}
  {{- end }}
{{- end }}

{{/* A container of such a pod. The argument is (list POD_DICT ARGUMENTS). */}}
{{- define "redis-rust.toolContainer" -}}
{{- $pod := first . }}
{{- $root := $pod.root }}
{{- $password := empty $pod.isHook | ternary " --pass-file /auth/password" "" -}}
name: {{ first (last .) }}
{{ include "redis-rust.container" $root }}
command: {{ printf "redis-cli --user internal%s%s --cluster" $password (include "redis-rust.tlsOptions" $root) | splitList " " | toJson }}
args: {{ last . | toStrings | toJson }}
{{- if $pod.isHook }}
env:
  - name: CLUSTER_SECRET
    valueFrom:
      secretKeyRef: {name: {{ include "redis-rust.authSecret" $root | quote }}, key: {{ quote $pod.key }}, optional: true}
  # Without the Secret, this stays a placeholder, and there are no nodes that could reject it.
  - name: REDISCLI_AUTH
    value: $(CLUSTER_SECRET)
{{- end }}
{{- with dig "store" "s3Secret" "" $pod }}
envFrom:
  - secretRef: {name: {{ . | quote }}}
{{- end }}
resources: {{- toYaml $root.Values.tools.resources | nindent 2 }}
{{- with $pod.volumes }}
volumeMounts:
  {{- range $name, $_ := . }}
  - {name: {{ $name }}, mountPath: /{{ $name }}}
  {{- end }}
{{- end }}
{{- end }}

{{/* The location for the values under backup, archive or restore. */}}
{{- define "redis-rust.location" -}}
{{ .url | trimSuffix "/" | default "/data" }}{{ with .directory }}/{{ . }}{{ end }}
{{- end }}
