{{- include "redis-rust.checkValues" . }}
{{- include "redis-rust.checkInstalled" . }}

{{- $name := include "redis-rust.name" . }}
{{- $selector := include "redis-rust.selector" (list . "server") }}
{{- $placement := .Values.placement }}
{{- $scheme := .Values.tls.enabled | ternary "HTTPS" "HTTP" }}
{{- $credentials := include "redis-rust.credentials" . | fromJson }}

{{- $hashes := list }}
{{- range compact (list $credentials.clusterSecret $credentials.alternateClusterSecret) }}
  {{- $hashes = append $hashes (print "annotation " . | sha256sum | trunc 8) }}
{{- end }}
{{- include "redis-rust.checkClusterSecret" (list . $hashes) }}

{{- if not .Values.auth.existingSecret }}
{{ include "redis-rust.secret" (list . $credentials) }}
---
{{- end }}
{{- if ne .Values.mode "single" }}
# The size is not part of the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-rust.metadata" (list . "size") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  nodes: {{ include "redis-rust.nodeCount" . | quote }}
---
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "redis-rust.metadata" (list . "") | nindent 2 }}
  annotations:
    redis-rust/owner: {{ .Release.Name }}/{{ .Chart.Name }}
    redis-rust/fixed-values: {{ include "redis-rust.fixedValues" . }}
    redis-rust/storage: {{ include "redis-rust.storageValues" . }}
    redis-rust/auth-secret: {{ include "redis-rust.authSecret" . | quote }}
    {{- with $hashes }}
    redis-rust/cluster-secret-hashes: {{ join " " . | quote }}
    {{- end }}
spec:
  replicas: {{ include "redis-rust.nodeCount" . }}
  serviceName: {{ $name }}-nodes
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (fromYaml $selector) .Values.podLabels | toYaml | nindent 8 }}
      {{- $annotations := deepCopy .Values.podAnnotations }}
      {{- with $credentials }}
        {{- /* New credentials restart the pods. The cluster secret salts the hash. */}}
        {{- $_ := set $annotations "redis-rust/credentials-hash" (toJson . | sha256sum) }}
      {{- end }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "redis-rust.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- with $placement.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $placement.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $domains := dict "machine" "kubernetes.io/hostname" }}
      {{- if or $placement.spreadOverZones (eq $placement.failureDomain "zone") }}
        {{- $_ := set $domains "zone" "topology.kubernetes.io/zone" }}
      {{- end }}
      topologySpreadConstraints:
        {{- range $domain, $label := $domains }}
        - maxSkew: 1
          topologyKey: {{ $label }}
          {{- if and $placement.required (eq $domain $placement.failureDomain) }}
          whenUnsatisfiable: DoNotSchedule
          # Cordoned and control plane machines do not count, but a quorum needs three domains.
          nodeTaintsPolicy: Honor
          minDomains: 3
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
      containers:
        - name: redis
          {{- include "redis-rust.container" . | nindent 10 }}
          args: {{- include "redis-rust.arguments" . | trim | nindent 12 }}
          env:
            # The server expands these variables itself, and does not start if one is empty.
            - name: REDIS_RUST_DEFAULTS
              value: >-
                --availability-zone ${ZONE}
                {{- include "redis-rust.credentialOptions" . | nindent 16 }}
            {{- range $credential, $key := include "redis-rust.secretKeys" . | fromYaml }}
            - name: {{ snakecase $credential | upper }}
              valueFrom: {secretKeyRef: {name: {{ include "redis-rust.authSecret" $ | quote }}, key: {{ quote $key }}}}
            {{- end }}
            {{- range $user, $settings := .Values.auth.users }}
            - name: PASSWORD_OF_{{ $user }}
              valueFrom: {secretKeyRef: {name: {{ $settings.secret | quote }}, key: {{ quote $settings.key }}}}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - name: REDISCLI_AUTH
              value: $(PASSWORD)
            {{- end }}
            - name: ZONE
              {{- if eq $placement.failureDomain "zone" }}
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
              {{- else }}
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
              {{- end }}
            {{- if ne .Values.mode "single" }}
            - name: NODES
              valueFrom: {configMapKeyRef: {name: {{ $name }}-size, key: nodes}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Behind a service mesh proxy, a node cannot see its peers' real addresses.
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: http, containerPort: 8080}
            {{- if ne .Values.mode "single" }}
            - {name: standalone, containerPort: 6380}
            - {name: bus, containerPort: 16379}
            {{- end }}
            {{- if eq .Values.mode "group" }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ $scheme }}}
            # A restart must load all data again, so one slow command should not cause it.
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            # Rolling updates and drains wait for this probe after each pod.
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      {{- if or .Values.tls.enabled (not .Values.storage.persistent) }}
      volumes:
        {{- if .Values.tls.enabled }}
        # Kubernetes updates these files after a renewal, and the server reloads them.
        - name: tls
          secret: {secretName: {{ include "redis-rust.tlsSecret" . | quote }}}
        {{- end }}
        {{- if not .Values.storage.persistent }}
        - name: data
          emptyDir: {}
        {{- end }}
      {{- end }}
  {{- if .Values.storage.persistent }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        annotations:
          redis-rust/fixed-values: {{ include "redis-rust.fixedValues" . }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
  {{- end }}
