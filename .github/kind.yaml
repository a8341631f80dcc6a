# The cluster for `.ci/containers kubernetes`, which needs three machines that take pods.
apiVersion: kind.x-k8s.io/v1alpha4
kind: Cluster
nodes:
  - role: control-plane
  - role: worker
  - role: worker
  - role: worker
