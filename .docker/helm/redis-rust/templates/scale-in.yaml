{{- /*
Moves the data off the pods that an upgrade or a rollback is about to delete. If this job fails, Helm
changes nothing. An upgrade that provably removes no pod skips it, and so can repair a deployment
that is down. A rollback renders nothing anew, so it always needs the job.
*/}}
{{- if ne .Values.mode "single" }}
{{- $nodes := include "redis-rust.nodeCount" . | int }}
{{- $args := list "shrink" (print (include "redis-rust.nodesHost" .) ":6379") "--cluster-keep" $nodes }}
{{- $args = concat $args (list "--cluster-wait" (int .Values.scaleIn.timeoutSeconds)) }}
{{- $hooks := "pre-rollback,pre-upgrade" }}
{{- if not (include "redis-rust.isConnected" .) }}
  {{- /* Argo CD runs the job before every sync, including the first one. */}}
  {{- $args = append $args "--cluster-if-exists" }}
{{- else if le (include "redis-rust.installedNodeCount" . | int) $nodes }}
  {{- $hooks = "pre-rollback" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "redis-rust.metadata" (list . "scale-in") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  # A pod that starts late must not remove nodes long after Helm has given up.
  activeDeadlineSeconds: {{ add .Values.scaleIn.timeoutSeconds 60 }}
  template:
    {{- include "redis-rust.toolPod" (dict "root" . "name" "scale-in" "args" $args "restartPolicy" "Never" "isHook" true) | nindent 4 }}
{{- end }}
