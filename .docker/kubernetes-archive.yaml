# Continuous backup of the cluster in kubernetes.yaml or kubernetes-nine.yaml to S3. The cluster needs
# change-feed-size. Name your bucket below, and put the AWS_* variables into a Secret:
#
#   kubectl create secret generic redis-archive --from-env-file aws.env
#   kubectl apply --filename .docker/kubernetes-archive.yaml
#
# For kubernetes-group.yaml, change the address to redis-group:6379, and the Secret redis to
# redis-group. src/guide/point-in-time-recovery.md shows how to restore an archive.

apiVersion: apps/v1
kind: Deployment
metadata:
  name: redis-archive
spec:
  # A second archiver does no harm, but one of the two would exit.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: redis-archive}
  template:
    metadata:
      labels: {app: redis-archive}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      # By default, a pod waits five minutes on a failed machine, and nothing is archived meanwhile.
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 15}
      containers:
        - name: archive
          image: redis-rust
          imagePullPolicy: IfNotPresent
          command: [redis-cli, --cluster]
          args: [archive, "redis-cluster:6379", "s3://YOUR_BUCKET/redis", --cluster-keep, "8"]
          envFrom:
            - secretRef: {name: redis-archive}
          env:
            - name: REDISCLI_AUTH
              valueFrom: {secretKeyRef: {name: redis, key: REDISCLI_AUTH, optional: true}}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            # The archiver holds a few copies of the largest command or transaction in memory.
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
