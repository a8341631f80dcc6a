# Three shards of three nodes each, with quorum replication, so no acknowledged write is lost. On
# three machines, it stays available if any one of them fails. Use this instead of kubernetes.yaml:
#
#   kubectl create secret generic redis --from-literal=cluster-secret=$(openssl rand -hex 32)
#   kubectl apply --filename .docker/kubernetes-nine.yaml
#   kubectl scale statefulset/redis --replicas 9
#
# Any client can use redis-cluster:6380 (proxy mode), and cluster clients can also use
# redis-cluster:6379.
# src/guide/containers.md shows how to scale out, scale in and upgrade.

# A headless Service through which the nodes discover each other.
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
# A stable address for clients, which always routes to a ready pod.
apiVersion: v1
kind: Service
metadata:
  name: redis-cluster
spec:
  selector: {app: redis}
  ports: [{name: redis, port: 6379}, {name: standalone, port: 6380}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: redis
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: redis}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: redis
spec:
  podSelector:
    matchLabels: {app: redis}
  policyTypes: [Ingress]
  ingress:
    # Only the nodes may connect to the cluster bus.
    - from:
        - podSelector:
            matchLabels: {app: redis}
      ports: [{port: 16379}]
    # Clients must be in this namespace, or in a namespace with this label.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {redis-client: "true"}
      ports: [{port: 6379}, {port: 6380}, {port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis
spec:
  # `replicas` is omitted, because otherwise every `kubectl apply` would undo your scaling.
  serviceName: redis
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {app: redis}
  template:
    metadata:
      labels: {app: redis}
    spec:
      # A shutdown can wait 60 seconds for readers of the change feed before it saves.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: redis}
      containers:
        - name: redis
          image: redis-rust
          # Otherwise, an untagged image is pulled from its registry whenever a pod starts.
          imagePullPolicy: IfNotPresent
          args: [--cluster-enabled, "yes", --cluster-name, redis.$(NAMESPACE),
                 --cluster-secret, $(CLUSTER_SECRET),
                 --cluster-seeds, redis.$(NAMESPACE).svc.cluster.local,
                 --cluster-announce-hostname, $(POD).redis.$(NAMESPACE).svc.cluster.local,
                 --cluster-announce-ip, $(POD_IP), --cluster-preferred-endpoint-type, hostname,
                 --cluster-bootstrap-nodes, "9", --cluster-replicas-per-shard, "2",
                 --cluster-node-timeout, "5000", --min-replicas-to-ack, majority, --appendfsync, always,
                 --cluster-auto-balance, "yes", --availability-zone, $(MACHINE),
                 --appendonly, "yes", --http-port, "8080", --standalone-port, "6380"]
          env:
            - name: CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: redis, key: cluster-secret}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Behind a service mesh proxy, a node cannot see its peers' real addresses.
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # Spreads the nodes of each shard over different machines where possible.
            - name: MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: standalone, containerPort: 6380}
            - {name: bus, containerPort: 16379}
            - {name: http, containerPort: 8080}
          livenessProbe:
            httpGet: {path: /livez, port: http}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            # Rolling updates and drains wait for this probe after each pod.
            periodSeconds: 2
          resources:
            # Without a CPU request, a pod gets almost no CPU time on a busy machine.
            requests: {cpu: 100m}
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
