"""Kubernetes' own API server and controllers. All objects are in the namespace `default`."""

import json
import secrets
import threading
import time
from pathlib import Path

from .commands import run, spawn, wait_until
from .https import Json, call
from .network import HOST

SERVER = "https://127.0.0.1:6443"
TOKEN = secrets.token_hex()
MACHINE = "machine"
CONTROLLERS = "statefulset,job,endpointslice,serviceaccount,garbagecollector,pvc-protection"
SLICES: list[Json] = []


def api(method: str, path: str, body: Json | None = None, group: str = "api/v1") -> Json:
    return json.loads(call(method, f"{SERVER}/{group}/namespaces/default/{path}", body, TOKEN))


def endpoint_slices(service: str) -> list[Json]:
    """Returns a service's endpoint slices. As in a real cluster, they may be a second old."""
    label = "kubernetes.io/service-name"
    return [it for it in SLICES.copy() if it["metadata"]["labels"][label] == service]


def follow_slices() -> None:
    while True:
        SLICES[:] = api("GET", "endpointslices", group="apis/discovery.k8s.io/v1")["items"]
        time.sleep(1)


def ready_endpoints(service: str) -> list[Json]:
    endpoints = [it for found in endpoint_slices(service) for it in found["endpoints"] or []]
    return [it for it in endpoints if it["conditions"]["ready"]]


def start() -> None:
    run("jeton", "pki", "authority", "kubernetes")
    Path("tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
    spawn("etcd", "etcd", "--data-dir=/run/etcd")
    spawn(
        "api-server",
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--advertise-address={HOST}",
        "--cert-dir=kubernetes",
        "--token-auth-file=tokens.csv",
        "--service-cluster-ip-range=10.75.0.0/24",
        f"--service-account-issuer={SERVER}",
        "--service-account-key-file=kubernetes/ca.pem",
        "--service-account-signing-key-file=kubernetes/ca-key.pem",
    )
    for words in (
        f"set-cluster test --server={SERVER} --insecure-skip-tls-verify",
        f"set-credentials admin --token={TOKEN}",
        "set-context test --cluster=test --user=admin",
        "use-context test",
    ):
        run("kubectl", "config", *words.split())
    wait_until("the API server is ready", lambda: call("GET", f"{SERVER}/readyz", key=TOKEN))
    spawn(
        "controllers",
        "kube-controller-manager",
        "--kubeconfig=.kube/config",
        f"--controllers={CONTROLLERS}",
        "--leader-elect=false",
        "--secure-port=0",
    )
    wait_until("the controllers run", lambda: api("GET", "serviceaccounts/default"))
    call("POST", f"{SERVER}/api/v1/nodes", {"metadata": {"name": MACHINE}}, TOKEN)
    run("kubectl", "label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted")
    threading.Thread(target=follow_slices, daemon=True).start()
