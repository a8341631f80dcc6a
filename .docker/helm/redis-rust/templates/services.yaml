# The address for clients, which always routes to a ready pod.
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "redis-rust.selector" (list . "server") | nindent 4 }}
  ports:
    {{- /* The regular port of a group would lead most clients to a read-only replica. */}}
    {{- if eq .Values.mode "group" }}
    - {name: sentinel, port: 26379}
    {{- else }}
    - {name: redis, port: 6379}
    {{- end }}
    {{- if ne .Values.mode "single" }}
    - {name: standalone, port: 6380}
    {{- end }}
---
# A headless Service through which the nodes, the tools and Prometheus find all pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-rust.metadata" (list . "nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "redis-rust.selector" (list . "server") | nindent 4 }}
  ports:
    - {name: redis, port: 6379}
    - {name: http, port: 8080}
