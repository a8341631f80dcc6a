"""Starts a Kubernetes with three machines. It runs under `isolate`, which also ends it.

The machines share one network namespace, so one kube-proxy serves them all. Nothing enforces
network policies.
"""

import json
import os
import pathlib
import secrets

import images
from processes import HERE, retry, run, start

CONTROL = "10.0.0.100"
MACHINES = [1, 2, 3]
VOLUMES = 160

CONTAINERD = """
version = 2
grpc.address = "{folder}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{folder}/cni"
"""

# As in most clusters, the name of a restarted pod has its old address for some seconds.
COREFILE = """. {{
    bind {address}
    errors
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} test
        ttl 5
    }}
    cache 30
    loadbalance
}}
"""

MACHINE = """
containerd --config "$0/containerd.toml" &
until ctr --address "$0/containerd.sock" version; do sleep 1; done
exec kubelet --config "$0/kubelet.json" --kubeconfig "$KUBECONFIG" --node-ip "$1" \\
    --housekeeping-interval 1m --node-labels "topology.kubernetes.io/zone=zone-of-$(hostname)"
"""


def start_api(folder):
    key, certificate, token = folder / "key.pem", folder / "certificate.pem", secrets.token_hex(16)
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test",
        "-addext", f"subjectAltName=IP:{CONTROL}", "-keyout", key, "-out", certificate)
    (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": f"https://{CONTROL}:6443", "certificate-authority": str(certificate)}
    (folder / "kubeconfig").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
    os.environ.update(KUBECONFIG=str(folder / "kubeconfig"), KUBECACHEDIR="/run/kubectl")
    start(folder / "logs/etcd.log", "etcd", "--data-dir=/var/lib/etcd")
    start(folder / "logs/kube-apiserver.log", "kube-apiserver",
          "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={CONTROL}",
          f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}",
          f"--token-auth-file={folder}/tokens", "--service-account-issuer=https://test",
          f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
          "--feature-gates=PodTopologyLabelsAdmission=true",
          "--service-cluster-ip-range=10.96.0.0/16", "--kubelet-preferred-address-types=InternalIP")
    retry(run, "kubectl", "get", "--raw=/readyz")


def start_services(folder):
    kubeconfig = folder / "kubeconfig"
    for program, *options in [
        ["kube-controller-manager", "--leader-elect=false", "--secure-port=0",
         "--flex-volume-plugin-dir=/run/plugins", "--kube-api-qps=100"],
        ["kube-scheduler", "--leader-elect=false", "--secure-port=0"],
        ["kube-proxy", "--hostname-override=machine-1", "--conntrack-max-per-core=0",
         "--oom-score-adj=0"],
    ]:
        start(folder / f"logs/{program}.log", program, "--kubeconfig", kubeconfig, *options)
    (folder / "Corefile").write_text(COREFILE.format(address=CONTROL, kubeconfig=kubeconfig))
    start(folder / "logs/coredns.log", "coredns", "-conf", folder / "Corefile")


def start_machine(top, number):
    name, address = f"machine-{number}", f"10.0.0.{number}"
    folder = top / name
    (folder / "cni").mkdir(parents=True)
    run("ip", "address", "add", address, "dev", "machines")
    addresses = {"type": "host-local", "subnet": f"10.244.{number}.0/24",
                 "routes": [{"dst": "0.0.0.0/0"}]}
    (folder / "cni/pods.conf").write_text(json.dumps(
        {"cniVersion": "0.4.0", "name": "pods", "type": "ptp", "ipam": addresses}))
    (folder / "containerd.toml").write_text(CONTAINERD.format(folder=folder, pause=images.PAUSE))
    (folder / "kubelet.json").write_text(json.dumps({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "address": address, "healthzBindAddress": address,
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "containerRuntimeEndpoint": f"unix://{folder}/containerd.sock",
        "clusterDNS": [CONTROL], "clusterDomain": "cluster.local", "resolvConf": "",
        "protectKernelDefaults": True, "failSwapOn": False, "oomScoreAdj": 0,
        "makeIPTablesUtilChains": False, "volumePluginDir": "/run/plugins",
        "localStorageCapacityIsolation": False, "evictionHard": {"memory.available": "0%"}}))
    start(top / f"logs/{name}.log",
          HERE / "isolate", name, top, "sh", "-c", MACHINE, folder, address)


def load_images(folder, name):
    retry(run, "kubectl", "wait", "--for=condition=Ready", f"node/{name}")
    for archive in folder.glob("images/*.tar"):
        run("ctr", "--address", folder / name / "containerd.sock", "--namespace=k8s.io",
            "images", "import", archive)


def volume(folder, number):
    """A volume is the disk of one machine, as in kind, or follows its pod, as in a cloud."""
    path = folder / f"volumes/{number}"
    path.mkdir(parents=True)
    choices = [MACHINES, *([machine] for machine in MACHINES)]
    machines = {"key": "kubernetes.io/hostname", "operator": "In",
                "values": [f"machine-{each}" for each in choices[number % len(choices)]]}
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [machines]}]}}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"disk-{number}"},
            "spec": {"storageClassName": "disks", "capacity": {"storage": "10Gi"},
                     "accessModes": ["ReadWriteOnce"], "local": {"path": str(path)},
                     "nodeAffinity": affinity}}


def create_volumes(folder):
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
               "metadata": {"name": "disks", "annotations": default},
               "provisioner": "kubernetes.io/no-provisioner",
               "volumeBindingMode": "WaitForFirstConsumer"}
    objects = [storage, *(volume(folder, number) for number in range(VOLUMES))]
    run("kubectl", "create", "--filename=-", text="\n".join(map(json.dumps, objects)))


def start_cluster(folder):
    """Also sets KUBECONFIG."""
    run("ip", "link", "add", "machines", "up", "type", "bridge")
    run("ip", "address", "add", CONTROL, "dev", "machines")
    # The address of a deleted pod gives no answer, not even an error.
    run("ip", "route", "add", "blackhole", "10.244.0.0/16")
    pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    start_api(folder)
    start_services(folder)
    for number in MACHINES:
        start_machine(folder, number)
    create_volumes(folder)
    for number in MACHINES:
        load_images(folder, f"machine-{number}")
