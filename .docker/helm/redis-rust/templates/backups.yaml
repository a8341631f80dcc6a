{{- $nodes := print (include "redis-rust.name" .) "-nodes" }}
{{- $restore := .Values.restore }}

{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $args := list "backup" (print $nodes ":6379") (include "redis-rust.location" $backup) "--cluster-keep" (int $backup.keep) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "redis-rust.metadata" (list . "backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  # After a data loss, backups of the empty deployment must not replace the good ones.
  suspend: {{ $restore.enabled }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # Without a deadline, a hung job would block all later ones.
      activeDeadlineSeconds: 21600
      template:
        {{- include "redis-rust.toolPod" (dict "root" . "name" "backup" "args" $args "restartPolicy" "Never" "store" $backup) | nindent 8 }}
{{- end }}

{{- if and .Values.archive.enabled (not $restore.enabled) }}
{{- $archive := .Values.archive }}
{{- $args := list "archive" (print $nodes ":6379") (include "redis-rust.location" $archive) "--cluster-keep" (int $archive.keep) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "redis-rust.metadata" (list . "archive") | nindent 2 }}
spec:
  # A second archiver does no harm, but one of the two would exit.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "redis-rust.selector" (list . "archive") | nindent 6 }}
  template:
    {{- include "redis-rust.toolPod" (dict "root" . "name" "archive" "args" $args "restartPolicy" "Always" "store" $archive) | nindent 4 }}
{{- end }}

{{- if $restore.enabled }}
{{- $target := print $nodes ":" (include "redis-rust.clientPort" .) }}
{{- $args := concat (list "restore" $target (include "redis-rust.location" $restore)) $restore.options }}
---
# Only a template for `kubectl create job --from`, so that no upgrade or rollback repeats a restore.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "redis-rust.metadata" (list . "restore") | nindent 2 }}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        {{- include "redis-rust.toolPod" (dict "root" . "name" "restore" "args" $args "restartPolicy" "Never" "store" $restore) | nindent 8 }}
{{- end }}
