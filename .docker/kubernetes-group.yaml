# A failover group of three nodes, for high availability without Sentinel:
#
#   kubectl create secret generic redis-group --from-literal=cluster-secret=$(openssl rand -hex 32)
#   kubectl apply --filename .docker/kubernetes-group.yaml
#   kubectl scale statefulset/redis-group --replicas 3
#
# Any client can use redis-standalone:6380 (proxy mode). Sentinel clients use redis-sentinel:26379
# with the master name mymaster.

# A headless Service through which the nodes discover each other.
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
apiVersion: v1
kind: Service
metadata:
  name: redis-standalone
spec:
  selector: {app: redis-group}
  ports: [{name: standalone, port: 6380}]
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
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: redis-group
spec:
  podSelector:
    matchLabels: {app: redis-group}
  policyTypes: [Ingress]
  ingress:
    # Only the nodes may connect to the cluster bus.
    - from:
        - podSelector:
            matchLabels: {app: redis-group}
      ports: [{port: 16379}]
    # Clients must be in this namespace, or in a namespace with this label.
    - from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels: {redis-client: "true"}
      ports: [{port: 6379}, {port: 6380}, {port: 26379}, {port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis-group
  annotations:
    kubernetes.io/description: "A failover group. It forms at replicas: 3, and may grow from there."
spec:
  # `replicas` is omitted, because otherwise every `kubectl apply` would undo your scaling.
  serviceName: redis-group
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {app: redis-group}
  template:
    metadata:
      labels: {app: redis-group}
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
            matchLabels: {app: redis-group}
      containers:
        - name: redis
          image: redis-rust
          # Otherwise, an untagged image is pulled from its registry whenever a pod starts.
          imagePullPolicy: IfNotPresent
          args: [--failover-group, mymaster, --sentinel-port, "26379", --http-port, "8080",
                 --standalone-port, "6380",
                 --cluster-name, redis-group.$(NAMESPACE), --cluster-secret, $(CLUSTER_SECRET),
                 --cluster-seeds, redis-group.$(NAMESPACE).svc.cluster.local,
                 --cluster-announce-hostname, $(POD).redis-group.$(NAMESPACE).svc.cluster.local,
                 --cluster-announce-ip, $(POD_IP), --cluster-preferred-endpoint-type, hostname,
                 --cluster-bootstrap-nodes, "3", --cluster-node-timeout, "5000",
                 --min-replicas-to-ack, majority, --appendonly, "yes", --appendfsync, always]
          env:
            - name: CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: redis-group, key: cluster-secret}}
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Behind a service mesh proxy, a node cannot see its peers' real addresses.
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: standalone, containerPort: 6380}
            - {name: sentinel, containerPort: 26379}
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
