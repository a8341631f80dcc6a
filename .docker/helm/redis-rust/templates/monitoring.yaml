{{- $name := include "redis-rust.name" . }}
{{- $metrics := .Values.metrics }}
{{- if $metrics.serviceMonitor.enabled }}
---
# A ServiceMonitor can take the name of its user only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  {{- include "redis-rust.metadata" (list . "metrics-user") | nindent 2 }}
stringData: {username: metrics}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
    {{- with $metrics.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "redis-rust.selector" (list . "nodes") | nindent 6 }}
  jobLabel: app.kubernetes.io/instance
  endpoints:
    - port: http
      interval: {{ $metrics.serviceMonitor.interval }}
      # Unlike its address, the name of a pod survives a restart.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      basicAuth:
        username: {name: {{ $name }}-metrics-user, key: username}
        password:
          name: {{ include "redis-rust.authSecret" . | quote }}
          key: {{ (include "redis-rust.secretKeys" . | fromYaml).metricsPassword | quote }}
      {{- if .Values.tls.enabled }}
      {{- $secret := include "redis-rust.tlsSecret" . }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}
        ca: {secret: {name: {{ $secret | quote }}, key: ca.crt}}
        {{- if .Values.tls.requireClientCertificates }}
        cert: {secret: {name: {{ $secret | quote }}, key: tls.crt}}
        keySecret: {name: {{ $secret | quote }}, key: tls.key}
        {{- end }}
      {{- end }}
{{- end }}

{{- if $metrics.prometheusRule.enabled }}
{{- /* Each metric is restricted to this release, or two releases would raise every alert twice. */}}
{{- $scoped := printf "${1}{namespace=%q,job=%q}" .Release.Namespace $name }}
{{- $alerts := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range required "files/alerts.yaml has no rules" $alerts.groups }}
  {{- range .rules }}
    {{- $_ := set . "expr" (regexReplaceAll `\b(redis_\w+|up)\b` .expr $scoped | replace "}{" ",") }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
    {{- with $metrics.prometheusRule.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}

{{- if $metrics.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-rust.metadata" (list . "dashboard") | nindent 2 }}
    {{- with $metrics.dashboard.labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  redis-rust.json: {{ .Files.Get "files/grafana-dashboard.json" | required "the dashboard is missing" | toJson }}
{{- end }}
