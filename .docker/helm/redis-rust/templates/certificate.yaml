{{- if .Values.tls.certManager.issuerRef }}
{{- $name := include "redis-rust.name" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "redis-rust.tlsSecret" . | quote }}
  issuerRef: {{- toYaml .Values.tls.certManager.issuerRef | nindent 4 }}
  commonName: {{ $name }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  # A node is also a client of the other nodes.
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
    - {{ include "redis-rust.nodesHost" . }}
    - "*.{{ include "redis-rust.nodesHost" . }}"
    {{- range .Values.tls.certManager.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
{{- end }}
