# A failover group of three. Applications use the Sentinel redis-sentinel:26379, and the name mymaster.
apiVersion: v1
kind: Service
metadata:
  name: redis-group
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redis-group}
  ports: [{name: redis, port: 6379}]
---
apiVersion: v1
kind: Service
metadata:
  name: redis-sentinel
spec:
  selector: {app: redis-group}
  ports: [{name: sentinel, port: 26379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: redis-group
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: redis-group}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis-group
spec:
  serviceName: redis-group
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: redis-group}
  template:
    metadata:
      labels: {app: redis-group}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: redis-group}
      containers:
        - name: redis
          image: redis-rust
          args: [--failover-group, mymaster, --sentinel-port, "26379", --http-port, "8080",
                 --cluster-seeds, redis-group, --cluster-bootstrap-nodes, "3",
                 --cluster-announce-hostname, $(POD).redis-group,
                 --cluster-node-timeout, "5000", --min-replicas-to-ack, "1", --appendonly, "yes"]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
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
