# A cluster of three primaries and three replicas, which forms by itself. Two further pods become a
# further shard. src/guide/containers.md shows how to grow, shrink and update it.
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redis}
  ports: [{name: redis, port: 6379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis
spec:
  serviceName: redis
  replicas: 6
  podManagementPolicy: Parallel
  # The volume of a node that has left would keep its pod out of the cluster when it grows again.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: redis}
      containers:
        - name: redis
          image: redis-rust
          args: [--cluster-enabled, "yes", --cluster-announce-hostname, $(POD).redis,
                 --cluster-seeds, redis, --cluster-bootstrap-nodes, "6",
                 --cluster-replicas-per-shard, "1", --cluster-auto-balance, "yes",
                 --availability-zone, $(MACHINE), --appendonly, "yes", --http-port, "8080"]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The nodes of a shard lie on different machines, as far as the pods do.
            - name: MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: bus, containerPort: 16379}
            - {name: http, containerPort: 8080}
          livenessProbe:
            httpGet: {path: /livez, port: http}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
          resources:
            limits: {memory: 512Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
