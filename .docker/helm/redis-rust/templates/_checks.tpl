{{/* Refuses combinations of values that the schema could not explain well. */}}
{{- define "redis-rust.checkValues" -}}
{{- $values := .Values }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$" (include "redis-rust.name" .)) }}
  {{- fail "The name must begin with a letter, and have at most 40 letters, digits and hyphens. Set fullnameOverride." }}
{{- else if regexMatch "^(y|n|yes|no|on|off|true|false|null)$" (include "redis-rust.name" .) }}
  {{- fail "YAML does not read this name as a string. Set fullnameOverride." }}
{{- end }}

{{- if and $values.durable (not $values.storage.persistent) }}
  {{- fail "Without storage.persistent, acknowledged writes can be lost. To accept that, set durable=false." }}
{{- end }}
{{- if and $values.durable (eq $values.mode "cluster") (lt (int $values.cluster.replicasPerShard) 2) }}
  {{- fail "A quorum needs cluster.replicasPerShard of at least 2. For asynchronous replication, set durable=false." }}
{{- end }}

{{- $managed := include "redis-rust.directives" . | fromYaml | keys }}
{{- $managed = concat $managed (list "cluster-enabled" "failover-group" "shards" "replicaof" "slaveof" "daemonize" "availability-zone" "change-feed-size") }}
{{- range keys $values.config }}
  {{- if regexMatch "^(requirepass.*|cluster-secret.*|(master|primary)(auth|user)|user|aclfile)$" . }}
    {{- fail (printf "config.%s is not allowed. Use the values under auth." .) }}
  {{- else if has . (list "dbfilename" "appendfilename" "appenddirname" "cluster-config-file") }}
    {{- fail (printf "config.%s is not allowed, because after a change or a rollback, the nodes would not find their files." .) }}
  {{- else if or (has . $managed) (regexMatch "(^|-)port$" .) }}
    {{- fail (printf "config.%s is not allowed, because it follows from mode, durable, tls and other values." .) }}
  {{- end }}
{{- end }}

{{- range keys $values.auth.existingSecretKeys }}
  {{- if and $values.auth.existingSecret (get $values.auth .) }}
    {{- fail (printf "auth.%s has no effect with auth.existingSecret. Use auth.existingSecretKeys.%s." . .) }}
  {{- end }}
{{- end }}

{{- if and (not $values.auth.enabled) (or $values.auth.password $values.auth.previousPassword) }}
  {{- fail "With auth.enabled=false, clients need no password. Remove auth.password and auth.previousPassword." }}
{{- end }}
{{- range $name, $user := $values.auth.users }}
  {{- if regexMatch `(^|\s)["']?[<>]` $user.rules }}
    {{- fail (printf "A password in auth.users.%s.rules would be visible in the pod's spec. Use secret and key." $name) }}
  {{- end }}
{{- end }}

{{- range list $values.resources $values.tools.resources }}
  {{- if regexMatch "[mgbB]$" (toString .limits.memory) }}
    {{- fail (printf "The memory limit %s needs a unit of Kubernetes, such as Mi or Gi. There, m means a thousandth of a byte." .limits.memory) }}
  {{- end }}
{{- end }}

{{- $certificates := compact (list $values.tls.existingSecret $values.tls.certManager.issuerRef) }}
{{- if and $values.tls.enabled (ne (len $certificates) 1) }}
  {{- fail "tls.enabled needs either tls.existingSecret or tls.certManager.issuerRef." }}
{{- else if and (not $values.tls.enabled) (or $certificates $values.tls.requireClientCertificates) }}
  {{- fail "The values under tls have no effect without tls.enabled=true." }}
{{- end }}

{{- range list "backup" "archive" "restore" }}
  {{- $store := get $values . }}
  {{- if and $store.enabled (or (eq (empty $store.url) (empty $store.claim)) (and $store.url (not $store.s3Secret))) }}
    {{- fail (printf "%s needs either a claim, or a url and an s3Secret." .) }}
  {{- end }}
{{- end }}
{{- if and $values.backup.enabled $values.archive.enabled (deepEqual (pick $values.backup "url" "claim") (pick $values.archive "url" "claim")) }}
  {{- fail "backup and archive cannot share a url or a claim." }}
{{- end }}

{{- if and (or $values.archive.enabled $values.standby.enabled) (not $values.changeFeedSize) }}
  {{- fail "An archive or a standby needs changeFeedSize, such as 1gb." }}
{{- end }}
{{- if and $values.standby.enabled (not $values.standby.source.address) }}
  {{- fail "standby.enabled needs standby.source.address." }}
{{- end }}
{{- if and $values.standby.source.clientCertificate (not $values.standby.source.tlsSecret) }}
  {{- fail "standby.source.clientCertificate needs standby.source.tlsSecret." }}
{{- end }}
{{- if and $values.standby.enabled (not $values.storage.persistent) }}
  {{- fail "A standby needs storage.persistent, or a restart could make it writable." }}
{{- end }}
{{- if and $values.standby.enabled $values.restore.enabled }}
  {{- fail "A standby cannot be the target of a restore." }}
{{- end }}
{{- if and $values.metrics.prometheusRule.enabled (not $values.metrics.serviceMonitor.enabled) }}
  {{- fail "metrics.prometheusRule needs metrics.serviceMonitor, whose labels the rules select." }}
{{- end }}
{{- end }}

{{/* Refuses values that do not fit the running pods, or the volumes of an earlier installation. */}}
{{- define "redis-rust.checkInstalled" -}}
{{- $name := include "redis-rust.name" . }}
{{- $namespace := .Release.Namespace }}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0" $name) }}

{{- $wanted := include "redis-rust.fixedValues" . }}
{{- $found := $set | default $claim | dig "metadata" "annotations" "redis-rust/fixed-values" $wanted }}
{{- if ne $found $wanted }}
  {{- fail (printf "The data of %s was created with %q, which cannot change to %q. Install another release, and move the data with a standby or a backup." $name $found $wanted) }}
{{- end }}

{{- $wanted = include "redis-rust.storageValues" . }}
{{- $found = dig "metadata" "annotations" "redis-rust/storage" $wanted $set }}
{{- if ne $found $wanted }}
  {{- fail (printf "Kubernetes cannot change the storage of a StatefulSet from %q to %q. To enlarge the volumes, resize their claims, run `kubectl delete statefulset %s --cascade=orphan`, and upgrade again." $found $wanted $name) }}
{{- end }}

{{- $installed := include "redis-rust.installedNodeCount" . | int }}
{{- $isStopped := eq (dig "spec" "replicas" 0 $set | int) 0 }}
{{- if and $claim $isStopped (gt $installed (include "redis-rust.nodeCount" . | int)) }}
  {{- fail (printf "The data of %s is on %d volumes. Start that many nodes, and scale in afterwards." $name $installed) }}
{{- end }}

{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
  {{- $owner := dig "metadata" "annotations" "redis-rust/owner" "" . }}
  {{- if and (eq $owner (print $.Release.Name "/" $.Chart.Name)) (ne .metadata.name $name) }}
    {{- fail (printf "fullnameOverride cannot change, because the data would stay on the volumes of %s." .metadata.name) }}
  {{- end }}
{{- end }}

{{- with and .Values.auth.existingSecret (lookup "v1" "Secret" $namespace (include "redis-rust.authSecret" .)) }}
  {{- $secret := . }}
  {{- range include "redis-rust.secretKeys" $ | fromYaml }}
    {{- if not (dig "data" . "" $secret) }}
      {{- fail (printf "The Secret %s lacks the key %s." $secret.metadata.name .) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
During a rolling update, old and new pods must accept each other's cluster secret. The old pods'
secrets are known by their hashes, because a Secret of the user's has already changed by now.
The argument is (list $ HASHES), with the hashes of the new secret and of its alternate.
*/}}
{{- define "redis-rust.checkClusterSecret" -}}
{{- $root := first . }}
{{- $new := last . }}
{{- $set := lookup "apps/v1" "StatefulSet" $root.Release.Namespace (include "redis-rust.name" $root) }}
{{- $old := dig "metadata" "annotations" "redis-rust/cluster-secret-hashes" "" $set | splitList " " | compact }}
{{- if and $old $new (ne $root.Values.mode "single") (dig "spec" "replicas" 0 $set) }}
  {{- if not (and (has (first $new) $old) (has (first $old) $new)) }}
    {{- fail "Old and new pods would reject each other. Change the cluster secret in three upgrades: add the new one as alternateClusterSecret, swap the two, and remove the alternate." }}
  {{- end }}
{{- end }}
{{- end }}
