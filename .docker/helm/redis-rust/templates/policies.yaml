{{- $selector := include "redis-rust.selector" (list . "server") }}
{{- if and .Values.podDisruptionBudget.enabled (ne .Values.mode "single") }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- end }}

{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only the pods of this deployment may connect to all ports, including the cluster bus.
    - from:
        - podSelector:
            matchLabels: {{- omit (fromYaml $selector) "app.kubernetes.io/component" | toYaml | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: 6379}, {port: 6380}, {port: 26379}, {port: 8080}]
    {{- end }}
    {{- if .Values.auth.enabled }}
    # Prometheus needs a password, and may run in any namespace.
    - from:
        - namespaceSelector: {}
      ports: [{port: 8080}]
    {{- end }}
{{- end }}
