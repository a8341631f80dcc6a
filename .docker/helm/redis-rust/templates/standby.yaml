{{- if .Values.standby.enabled }}
{{- $source := .Values.standby.source }}
{{- $standby := print (include "redis-rust.name" .) "-nodes:6379" }}
{{- $selector := include "redis-rust.selector" (list . "follower") }}

{{- /* The snapshots and streams of a Redis or Valkey source are buffered in /tmp. */}}
{{- $volumes := dict "tmp" (dict "emptyDir" dict) }}
{{- $from := list "--cluster-from" $source.address }}
{{- with $source.user }}
  {{- $from = concat $from (list "--cluster-from-user" .) }}
{{- end }}
{{- with $source.passwordSecret }}
  {{- $items := list (dict "key" $source.passwordKey "path" "password") }}
  {{- $_ := set $volumes "source-auth" (dict "secret" (dict "secretName" . "items" $items)) }}
  {{- $from = concat $from (list "--cluster-from-pass-file" "/source-auth/password") }}
{{- end }}
{{- with $source.tlsSecret }}
  {{- $_ := set $volumes "source-tls" (dict "secret" (dict "secretName" .)) }}
  {{- $from = concat $from (list "--cluster-from-tls" "--cluster-from-cacert" "/source-tls/ca.crt") }}
{{- end }}
{{- if $source.clientCertificate }}
  {{- $from = concat $from (list "--cluster-from-cert" "/source-tls/tls.crt" "--cluster-from-key" "/source-tls/tls.key") }}
{{- end }}

{{- /*
There is no value for --cluster-resync. Each restart of a pod would then be allowed to overwrite the
standby, even from a source that has lost its data.
*/}}
{{- $follow := concat (list "follow" $standby "--cluster-unreplicated" "/tmp/unreplicated-changes.txt") $from }}
{{- $demote := list "demote" $standby "--cluster-if-new" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "redis-rust.metadata" (list . "follower") | nindent 2 }}
spec:
  # The position is stored in the standby. One follower takes over when another one stops.
  replicas: {{ .Values.standby.followers }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    {{- include "redis-rust.toolPod" (dict "root" . "name" "follower" "initArgs" $demote "args" $follow "restartPolicy" "Always" "volumes" $volumes) | nindent 4 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
---
# Only a template for `kubectl create job --from`. It demotes the source and promotes this standby.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "redis-rust.metadata" (list . "switchover") | nindent 2 }}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        {{- $promote := concat (list "promote" $standby) $from }}
        {{- include "redis-rust.toolPod" (dict "root" . "name" "switchover" "args" $promote "restartPolicy" "Never" "volumes" $volumes) | nindent 8 }}
{{- end }}
