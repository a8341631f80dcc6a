{{/*
The values of the credentials in use, as JSON by their names in `auth`. Those of an existing Secret
are missing if it cannot be read. A first installation generates other values in each call, so the
chart calls this only once.
*/}}
{{- define "redis-rust.credentials" -}}
{{- $auth := .Values.auth }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "redis-rust.authSecret" .) }}
{{- $credentials := dict }}

{{- /* The chart's Secret outlives a switch to auth.existingSecret, and its values become outdated. */}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redis-rust.name" .) }}
{{- $wanted := include "redis-rust.authSecret" . }}
{{- $inUse := dig "metadata" "annotations" "redis-rust/auth-secret" $wanted $set }}

{{- range $name, $key := include "redis-rust.secretKeys" . | fromYaml }}
  {{- if and (ne $inUse $wanted) (not $auth.existingSecret) (not (get $auth $name)) }}
    {{- fail (printf "The pods use the Secret %s, and other credentials would lock clients out. Set auth.existingSecret or auth.%s." $inUse $name) }}
  {{- end }}
  {{- $value := get $auth $name | default (dig "data" $key "" $secret | b64dec) }}
  {{- if hasSuffix "\n" $value }}
    {{- fail (printf "The value of %s ends with a line break, which some clients would strip. Remove it." $key) }}
  {{- else if $value }}
    {{- $_ := set $credentials $name $value }}
  {{- else if not $auth.existingSecret }}
    {{- if not (include "redis-rust.isConnected" $) }}
      {{- fail "Without access to the cluster, as in `helm template` and Argo CD, generated secrets would change every time. Set auth.existingSecret, or auth.password, auth.clusterSecret and auth.metricsPassword." }}
    {{- end }}
    {{- if and (not $secret) $set }}
      {{- fail (printf "The Secret %s is missing, and generating another would lock clients out. Restore it, or set auth.%s." (include "redis-rust.authSecret" $) $name) }}
    {{- end }}
    {{- $_ := set $credentials $name (randAlphaNum 40) }}
  {{- end }}
{{- end }}
{{- toJson $credentials }}
{{- end }}

{{/* The chart's own Secret. The argument is (list $ CREDENTIALS). */}}
{{- define "redis-rust.secret" -}}
{{- $root := first . }}
{{- $credentials := last . }}
{{- $stored := lookup "v1" "Secret" $root.Release.Namespace (include "redis-rust.authSecret" $root) }}
{{- $password := $credentials.password | default (dig "data" "password" "" $stored | b64dec) -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "redis-rust.metadata" (list $root "auth") | nindent 2 }}
  annotations:
    # Like the volumes, the credentials survive an uninstallation.
    helm.sh/resource-policy: keep
data:
  password: {{ $password | b64enc | quote }}
  cluster-secret: {{ $credentials.clusterSecret | toString | b64enc | quote }}
  metrics-password: {{ $credentials.metricsPassword | toString | b64enc | quote }}
  # These keys always exist, because a pod that still refers to them may restart during an update.
  previous-password: {{ $credentials.previousPassword | default $password | b64enc | quote }}
  alternate-cluster-secret: {{ $credentials.alternateClusterSecret | default $credentials.clusterSecret | toString | b64enc | quote }}
{{- end }}
