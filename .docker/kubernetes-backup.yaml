# A nightly backup of the cluster in kubernetes.yaml or kubernetes-nine.yaml:
#
#   kubectl apply --filename .docker/kubernetes-backup.yaml
#
# For kubernetes-group.yaml, change the address to redis-group:6379, and the Secret to redis-group.
# src/guide/backup.md shows how to restore a backup.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: redis-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # The oldest backup is deleted only when the new one is complete, so leave room for eight.
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: redis-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # Without a deadline, a hung job would block all later ones.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels: {app: redis-backup}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999
            runAsGroup: 999
            fsGroup: 999
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: redis-rust
              imagePullPolicy: IfNotPresent
              command: [redis-cli, --cluster]
              args: [backup, "redis-cluster:6379", /data, --cluster-keep, "7"]
              env:
                - name: REDISCLI_AUTH
                  valueFrom: {secretKeyRef: {name: redis, key: REDISCLI_AUTH, optional: true}}
              resources:
                requests: {cpu: 100m, memory: 32Mi}
                # A restore holds the largest value in memory.
                limits: {memory: 1Gi}
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /data}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: redis-backup}
