# Keeps the cluster of kubernetes.yaml or kubernetes-nine.yaml up to date as the standby of another
# deployment. Both sides need change-feed-size, which those manifests do not set. Run this in the
# standby's region, and check your kubectl context first, because demote stops all writes:
#
#   kubectl create secret generic redis-source --from-literal address=HOST:PORT \
#     --from-literal user=follower --from-literal password=PASSWORD
#   kubectl exec redis-0 -- redis-cli --cluster demote redis-cluster:6379
#   kubectl apply --filename .docker/kubernetes-follower.yaml
#
# For kubernetes-group.yaml, change the address to redis-group:6379, the pod to redis-group-0, and
# the Secret redis to redis-group. Delete this Deployment after a promotion.
#
# For a failback after a disaster, run the follower by hand first. These pods would save the
# unreplicated changes to a volume that is deleted with them. See src/guide/disaster-recovery.md.

apiVersion: apps/v1
kind: Deployment
metadata:
  name: redis-follower
spec:
  # The position is stored in the standby. One follower takes over when the other one stops.
  replicas: 2
  selector:
    matchLabels: {app: redis-follower}
  template:
    metadata:
      labels: {app: redis-follower}
    spec:
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: redis-follower}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: follower
          image: redis-rust
          imagePullPolicy: IfNotPresent
          command: [redis-cli, --cluster]
          # Never add --cluster-resync here. Each restart of a pod would then be allowed to overwrite
          # the standby, even from a source that has lost its data.
          # For TLS, use the address rediss://HOST:PORT, add the key ca.crt to the Secret, and add
          # --cluster-from-cacert /source/ca.crt.
          args: [follow, "redis-cluster:6379", --cluster-from, "$(SOURCE_ADDRESS)",
                 --cluster-from-user, "$(SOURCE_USER)", --cluster-from-pass-file, /source/password,
                 --cluster-unreplicated, /tmp/unreplicated-changes.txt]
          env:
            - name: SOURCE_ADDRESS
              valueFrom: {secretKeyRef: {name: redis-source, key: address}}
            - name: SOURCE_USER
              valueFrom: {secretKeyRef: {name: redis-source, key: user}}
            - name: REDISCLI_AUTH
              valueFrom: {secretKeyRef: {name: redis, key: REDISCLI_AUTH, optional: true}}
          resources:
            requests: {cpu: 250m, memory: 128Mi}
            # Allow 16 MB per shard of the standby, and a few copies of the largest transaction.
            limits: {memory: 2Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: source, mountPath: /source, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: source
          secret: {secretName: redis-source}
        # The snapshots and streams of a Redis or Valkey source are buffered here.
        - name: scratch
          emptyDir: {}
