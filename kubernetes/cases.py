"""Tests of the Kubernetes backend on a real cluster. kubernetes/test.sh starts the cluster and runs them."""

import argparse
import collections
import itertools
import json
import pathlib
import re
import shutil
import socket
import ssl
import statistics
import tempfile
import time

from cluster import ROOT, Cluster, Inconclusive, component, items, kubectl, say, sh, until

CASES = {}
ATTEMPTS = 3
ETCD_KILL = "kubernetes/etcd-pods-leader-kill"
ETCD_STEP = "{ at: 1s, kill: leader, heal_after: 100ms }"
NO_GENERATORS = ("  generators: 2\n", "")
NO_BUDGET = ('["put.worst_gap < 5s"]', "[]")
# The cluster's own programs disturb the steady phase on a small host, so the normal latency of a delivery is stated and not
# derived. A budget on `drained` always needs a derived limit, so the case `leader-kill` checks the measured time itself.
STATED_LATENCY = [
    ('"send.p99 < 1s"', '"send.p99 < 1s", "deliver.p99 < 250ms"'),
    ("deliver.drained < 3s", "deliver.time_to_recover < 3s"),
]


def case(function):
    CASES[function.__name__.replace("_", "-")] = function


def on_etcd(cluster, *steps):
    return cluster.run(ETCD_KILL, NO_GENERATORS, NO_BUDGET, (ETCD_STEP, "\n  - ".join(steps)))


def etcd_pods():
    return {pod["metadata"]["name"]: pod for pod in items("pods -n store")}


@case
def leader_kill(cluster):
    cluster.install()
    run = cluster.run("chat/fault/leader-kill", *STATED_LATENCY)
    result = run.ends(0, "sent SIGKILL")
    [deliver] = [row for row in result["recovery"] if (row["fault"], row["class"], row["group"]) == ("run", "deliver", "all")]
    assert deliver["intervals_ms"]["drained_after_heal_ms"][1] < 3000, deliver
    [restart] = result["pod_restarts"]
    assert restart["held_ms"] > 3500 and restart["scheduling_and_start_ms"] > 0, restart
    log = (run.directory / f"logs/main/{restart['node']}.log").read_text()
    assert len(re.findall(r"^ready", log, re.MULTILINE)) == 2, log
    sh(cluster.firedrill, "check", run.directory)


def batch_on_pods(cluster, *options, edits=()):
    spec = cluster.out / "pod.yaml"
    spec.write_text("containers: [{ name: runner, image: firedrill:local }]")
    return cluster.run("chat/fault/leader-kill", *edits, options=["--pods", "2", "--pod-spec", spec, *options])


def batch_is_gone():
    return not items("jobs,pods,secrets -n default")


@case
def batch(cluster):
    run = batch_on_pods(cluster, "--backend", "sim", "--repeat", "10").prints("(2 of 10 runs")
    assert items("jobs")[0]["spec"]["completionMode"] == "Indexed"
    cluster.kill(items("pods")[0])
    run.ends(0, "10 runs, exit 0")
    summary = json.loads((run.directory / "summary.json").read_text())
    assert summary["discarded"] and all("pod was lost" in why for why in summary["discarded"].values()), summary["discarded"]
    assert len({it["seed"] for it in summary["runs"]}) == 10
    sh(cluster.firedrill, "check", run.directory)
    until("the Job's removal", batch_is_gone)


@case
def killed_batch(cluster):
    run = batch_on_pods(cluster, "--repeat", "50", edits=STATED_LATENCY).prints("(1 of 50 runs")
    assert "exit 0" in run.log.read_text(), run.log.read_text()
    run.process.kill()
    until("the Job's deadline", batch_is_gone, 120)


@case
def partition(cluster):
    cluster.install()
    run = cluster.run("chat/fault/majority-partition")
    run.prints("did not arrive").until("a rule in a pod", cluster.faults)
    result = run.ends(0)
    gap = max(row["worst_gap_ms"] or 0 for row in result["recovery"] if row["class"] == "send")
    assert gap > 4900, f"a cut of 5 s stopped sends for only {gap} ms"


@case
def drain(cluster):
    cluster.install()
    run = cluster.run("kubernetes/chat-drain-host")
    [host] = run.prints("evict n").until("a cordon", cluster.cordons)
    evidence = json.dumps(run.ends(0)["operations"])
    assert f"evicted from {host}" in evidence and f"ready on {host}" not in evidence, evidence


@case
def refusals(cluster):
    """Each must be exit 4, with its cause, and change nothing."""
    cluster.install()
    before = {name: pod["metadata"]["uid"] for name, pod in etcd_pods().items()}
    plan = sh(cluster.firedrill, "plan", cluster.scenario(ETCD_KILL), "--backend", "kubernetes", "-n", "store")
    assert all(f"store/{name} ({uid})" in plan for name, uid in before.items()), plan
    cluster.run(ETCD_KILL).ends(4, "0 generator pods are ready")
    cluster.run(ETCD_KILL, options=["-n", "kube-system"]).ends(4, "may not list pods in namespace kube-system")
    cluster.run(ETCD_KILL, options=["--controller-namespace", "default"]).ends(4, "no controller")
    cluster.run(ETCD_KILL, ("nodes: 3", "nodes: 2")).ends(4, "matches 3 pods")
    cluster.run(ETCD_KILL, ("nodes: 3", "nodes: 8")).ends(4, "allows 7 targets")
    on_etcd(cluster, "{ at: 1s, rolling_update: { image: other } }").ends(2, "does not allow")
    kubectl("label namespace store firedrill.attach-")
    cluster.run(ETCD_KILL).ends(4, "has not opted in")
    kubectl("label node node2 firedrill.drain-")
    cluster.run("kubernetes/chat-drain-host").ends(4, "node2, which has not opted in")
    for line, refusal in [
        ("create namespace other", "only namespaces named"),
        ("delete namespace store", "only namespaces named"),
        ("-n default create rolebinding x --clusterrole=firedrill-firedrill-run --user=x", "binds roles only"),
        ("cordon node2", "changes only nodes"),
        ("-n store delete pvc data-etcd-0", "forbidden"),
        ("-n firedrill get secret firedrill-worker", "forbidden"),
    ]:
        answer = kubectl(f"--as=system:serviceaccount:firedrill:firedrill-controller {line}", check=False)
        assert refusal in answer, answer
    cluster.install(**{"allowDrain": "false", "agent.nodeSelector.kubernetes\\.io/hostname": "node1"})
    until("the agent of node2 to go", lambda: len(component("agent")) == 1)
    cluster.run("kubernetes/chat-drain-host").ends(4, "may not patch nodes")
    cluster.run(ETCD_KILL).ends(4, "no agent runs on node2")
    assert before == {name: pod["metadata"]["uid"] for name, pod in etcd_pods().items()}


@case
def mutual_tls(cluster):
    """Only the controller's certificate gets an answer from an agent."""
    cluster.install()
    address = (component("agent")[0]["status"]["podIP"], 7415)
    for secret in [None, "worker", "controller"]:
        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        with tempfile.NamedTemporaryFile("w") as file:
            if secret:
                template = '{{index .data "tls.crt" | base64decode}}{{index .data "tls.key" | base64decode}}'
                print(kubectl(f"-n firedrill get secret firedrill-{secret} --template", template), file=file, flush=True)
                context.load_cert_chain(file.name)
        try:
            answered = bool(context.wrap_socket(socket.create_connection(address, 10)).recv(1))
        except (ssl.SSLError, ConnectionError):
            answered = False
        assert answered == (secret == "controller"), secret


@case
def faults(cluster):
    cluster.install()
    cluster.reset_etcd()
    cluster.run("chat/fault/one-way-partition").ends(0, "were blocked")
    run = on_etcd(
        cluster,
        "{ at: 1s, freeze: leader, heal_after: 3s }",
        "{ at: 10s, loss: { from: leader, to: all, percent: 10 }, heal_after: 3s }",
        "{ at: 18s, bandwidth: { from: leader, to: all, bytes_per_second: 20000 }, heal_after: 3s }",
        "{ at: 30s, restart: leader }",
    )
    for text, state in [("is frozen", "freezer.state"), ("loss installed", "saddr"), ("throttled as", "ingress")]:
        run.prints(text).until(state, lambda: any(state in fault for fault in cluster.faults()))
    run.ends(0, "cgroup (v1)", "were lost", "throttled as requested", "deleted gracefully")
    cluster.reset_etcd()
    has_netem = "unknown" not in sh("unshare", "--net", *"tc qdisc add dev lo root netem delay 1ms".split(), check=False)
    run = on_etcd(cluster, "{ at: 1s, delay: { from: leader, to: all, delay: 50ms }, heal_after: 3s }")
    run.ends(0, "delayed as requested") if has_netem else run.ends(4, "netem")


@case
def cgroup_v2(cluster):
    """Uses the v2 hierarchy of a hybrid host, which the runtime also puts containers in."""
    cluster.install(**{"agent.cgroups": "/sys/fs/cgroup/unified"})
    cluster.reset_etcd()
    run = on_etcd(cluster, "{ at: 1s, freeze: leader, heal_after: 3s }", "{ at: 10s, kill: leader, heal_after: 100ms }")
    run.prints("is frozen").until("a v2 freeze", lambda: any("cgroup.freeze" in fault for fault in cluster.faults()))
    run.ends(0, "cgroup (v2)", "sent SIGKILL")


@case
def attached_kill(cluster):
    cluster.install(generators=2)
    cluster.reset_etcd()
    result = cluster.run(ETCD_KILL).ends(0)
    statuses = [pod["status"]["containerStatuses"][0] for pod in etcd_pods().values()]
    assert [it["lastState"]["terminated"]["exitCode"] for it in statuses if it["restartCount"]] == [137], statuses
    [restart] = result["pod_restarts"]
    assert restart["back_off_ms"] > 0 and restart["scheduling_and_start_ms"] == 0, restart
    say(f"  {restart}")
    # etcd's revision counts the writes of all three senders, and the history must have no fewer acknowledgements.
    ip = etcd_pods()["etcd-0"]["status"]["podIP"]
    revision = json.loads(sh("etcdctl", f"--endpoints={ip}:2379", "endpoint", "status", "-w", "json"))[0]["Status"]["header"]["revision"]
    # The check after the load sends two canaries to each of the 16 keys and the probe's key, through each of the three nodes.
    load, canaries = result["load"], 2 * 17 * 3
    assert load["ok"] <= revision - canaries <= load["ok"] + load["unknown"] + 10, (revision, load)


@case
def sessions(cluster):
    """A driver's sessions are in the generators, as the servers confirm, and the loss of one is not blamed on the system."""
    assert shutil.which("nats-server") and shutil.which("firedrill-driver"), "nats-server and firedrill-driver must be on PATH"
    sh(ROOT / "kubernetes/local-cluster.sh", "image", cluster.directory, "localhost/nats:1", shutil.which("nats-server"))
    cluster.install(generators=2, allowDrivers="{firedrill-driver}")
    kubectl("-n store apply -f", ROOT / "kubernetes/nats.yaml")
    try:
        kubectl("-n store rollout status statefulset/nats --timeout=120s")
        run = cluster.run("kubernetes/nats-pods-sessions").prints("sent SIGKILL").prints("settle")
        reports = [json.loads(kubectl(f"get --raw /api/v1/namespaces/store/pods/nats-{n}:8222/proxy/connz")) for n in range(3)]
        result = run.ends(0)
        clients = collections.Counter(it["ip"] for report in reports for it in report["connections"])
        held = [clients[pod["status"]["podIP"]] for pod in component("generator")]
        assert len(held) == 2 and min(held) >= 15, clients
        assert len(result["pod_restarts"]) == 1 and result["data_loss"]["lost"] == 0, result["data_loss"]
        say(f"  connections per generator: {held}; {result['data_loss']}")
        run = cluster.run("kubernetes/nats-pods-sessions", ("at: 1s", "at: 20s")).prints("disturb")
        cluster.kill(victim := component("generator")[0])
        run.ends(5, victim["metadata"]["name"])
    finally:
        kubectl("-n store delete --cascade=foreground -f", ROOT / "kubernetes/nats.yaml")


@case
def inconclusive(cluster):
    """Faults that do not act as planned must not pass."""
    cluster.install(generators=2)
    cluster.reset_etcd()
    run = cluster.run(ETCD_KILL).prints("sent SIGKILL")
    cluster.kill(component("generator")[0])
    run.ends(5, "was lost")
    cluster.reset_etcd()
    on_etcd(cluster, "{ at: 1s, kill: leader, heal_after: 6s }").ends(5, "cannot be kept down")
    cluster.reset_etcd()
    run = on_etcd(cluster, "{ at: 1s, isolate: { target: leader }, heal_after: 8s }").prints("did not arrive")
    for agent in component("agent"):
        cluster.kill(agent)
    run.ends(5, "may have ended early")
    cluster.reset_etcd()
    kubectl("-n store patch pdb etcd --type=merge -p", '{"spec": {"maxUnavailable": 0}}')
    before = etcd_pods()
    on_etcd(cluster, "{ at: 1s, evict: { on: leader, timeout: 3s } }").ends(5, "disruption budget")
    assert all(pod["metadata"]["uid"] == before[name]["metadata"]["uid"] for name, pod in etcd_pods().items())


@case
def second_run(cluster):
    """The keys and the fence of an earlier run must not affect the verdict."""
    cluster.install()
    cluster.reset_etcd()
    for _ in range(2):
        on_etcd(cluster, "{ at: 1s, freeze: leader, heal_after: 3s }").ends(0)


@case
def interference(cluster):
    """What something else changes during a run must stay, and the run must not pass."""
    cluster.install()
    cluster.reset_etcd()
    run = on_etcd(cluster, "{ at: 1s, rolling_update: {} }").prints("in replace")
    kubectl("-n store rollout undo statefulset/etcd")
    run.ends(5, "something else changed")
    cluster.reset_etcd()
    run = on_etcd(cluster, "{ at: 3s, restart: { node: n3 } }", "{ at: 15s, kill: { node: n3 }, heal_after: 100ms }")
    run.prints("phase disturb")
    spec = {"terminationGracePeriodSeconds": 1, "containers": [{"name": "etcd", "image": "localhost/busybox:1"}]}
    metadata = {"name": "bystander", "labels": {"app": "etcd"}}
    kubectl("-n store create -f -", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
    run.ends(5, "pod bystander appeared")
    assert etcd_pods()["bystander"]["status"]["containerStatuses"][0]["restartCount"] == 0
    kubectl("-n store delete pod bystander")


@case
def migrations(cluster):
    cluster.install()
    for name, restarts in [("rolling-update", 6), ("evict", 2), ("scale", 1)]:
        cluster.reset_etcd()
        result = cluster.run(f"kubernetes/etcd-pods-{name}").ends(0)
        assert len(result["pod_restarts"]) == restarts, result["pod_restarts"]
    # This image has no etcd, so its first pod never becomes ready and the run must roll it back.
    cluster.reset_etcd()
    step = '{ at: 1s, rolling_update: { image: "localhost/busybox:1", timeout: 10s } }'
    assert on_etcd(cluster, step).process.wait(600) in (5, 7)
    assert {pod["spec"]["containers"][0]["image"] for pod in etcd_pods().values()} == {"localhost/etcd:1"}
    cluster.wait_until_ready()


@case
def deployed_etcd(cluster):
    cluster.install()
    cluster.run("systems/etcd-leader-kill", ("preset: etcd", 'preset: etcd, image: "localhost/etcd:1"'), ("every: 6137ms", "every: 15s")).ends(0)


@case
def outage(cluster):
    cluster.install()
    cluster.run("outages/whatsapp-2014-vlan").ends(0)


@case
def shard_migration(cluster):
    cluster.install()
    cluster.run("chat/migration/move-shard").ends(0)


@case
def injected_bug(cluster):
    cluster.install()
    cluster.run("negative/drop-delivery").ends(7, "lost-acked is violated")


@case
def crashes(cluster):
    """Kills the controller or the agents during each kind of fault."""
    cluster.install()
    on_follower = "{ node: n1 }"
    lasting = [
        lambda: on_etcd(cluster, f"{{ at: 0s, freeze: {on_follower}, heal_after: 60s }}").prints("is frozen"),
        lambda: on_etcd(cluster, f"{{ at: 0s, isolate: {{ target: {on_follower} }}, heal_after: 60s }}").prints("did not arrive"),
        lambda: on_etcd(cluster, "{ at: 0s, bandwidth: { from: all, to: all, bytes_per_second: 99000 }, heal_after: 60s }").prints("throttled"),
        lambda: cluster.run("chat/fault/leader-freeze", ("heal_after: 4s", "heal_after: 60s")).prints("is frozen"),
        lambda: cluster.run("kubernetes/chat-drain-host").prints("evict n"),
    ]
    undo_times = []
    for start, victim in itertools.islice(zip(itertools.cycle(lasting), itertools.cycle(["controller", "agent"])), cluster.kills):
        run, pods = start(), component(victim)
        assert cluster.residue()
        for pod in pods:
            cluster.kill(pod)
        if victim == "controller":
            killed = time.monotonic()
            until("the agents to undo their faults", lambda: not cluster.faults(), 10)
            undo_times.append(time.monotonic() - killed)
        # New pods have no back-off, and a new controller has lost its journal.
        kubectl("-n firedrill delete pod", *[pod["metadata"]["name"] for pod in pods])
        cluster.wait_until_ready()
        until("no fault to be left", lambda: not cluster.faults(), 10)
        assert run.interrupt() != 0, run.log.read_text()
        until("no namespace or cordon to be left", lambda: not cluster.residue())
    say(f"  {cluster.kills} kills; after a controller's, no fault was found at most {max(undo_times):.2f} s later")


@case
def benchmark(cluster):
    """Compares the time from a fault's request to its confirmation with that of `kubectl exec`."""
    cluster.install()
    cluster.reset_etcd()
    run = on_etcd(
        cluster,
        "{ at: 1s, every: 2s, times: 10, freeze: { node: n1 }, heal_after: 200ms }",
        "{ at: 22s, every: 2s, times: 10, isolate: { target: { node: n1 } }, heal_after: 300ms }",
        *[f"{{ at: {45 + 8 * index}s, kill: {{ node: n{index + 1} }}, heal_after: 100ms }}" for index in range(3)],
    ).prints("is frozen")
    execs = []
    for _ in range(20):
        began = time.monotonic()
        kubectl("-n store exec etcd-1 -- true")
        execs.append(1e3 * (time.monotonic() - began))
        time.sleep(1.3)
    run.ends(0)
    times, requested = {}, {}
    for event in map(json.loads, sh(cluster.firedrill, "history", run.directory, "--type", "fault").splitlines()):
        requested.setdefault(event["id"], event["at"])
        if "effective" in event["change"]:
            times.setdefault(event["kind"], []).append((event["at"] - requested[event["id"]]) / 1e6)
    baseline = statistics.median(execs)
    say(f"  kubectl exec: median {baseline:.1f} ms of {len(execs)}")
    for kind, values in times.items():
        median = statistics.median(values)
        say(f"  {kind}: median {median:.1f} ms of {len(values)}, at most {max(values):.1f} ms; {median / baseline:.2f}x")


def failure_of(name, cluster):
    """Runs a case, and returns why it failed or None. Only an unexpected inconclusive run is retried, with a RETRY line."""
    for attempt in range(1, ATTEMPTS + 1):
        began = time.monotonic()
        try:
            CASES[name](cluster)
            assert not (left := cluster.residue()), f"left behind: {left}"
            return say(f"ok {name} ({time.monotonic() - began:.0f} s, attempt {attempt})")
        except AssertionError as error:
            for run in cluster.runs:
                run.interrupt()
            retry = isinstance(error, Inconclusive) and attempt < ATTEMPTS
            say(f"{'RETRY' if retry else 'FAILED'} {name}: {error}")
            if not retry:
                return f"FAILED {name}: " + str(error).partition("\n")[0]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=pathlib.Path, help="the cluster's directory, which holds the firedrill binary")
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--out", type=pathlib.Path, default="runs", help="gets a new directory with the runs")
    parser.add_argument("--kills", type=int, default=30, help="for the case `crashes`")
    args = parser.parse_intermixed_args()
    if unknown := set(args.cases) - set(CASES):
        parser.error(f"unknown cases {sorted(unknown)}; choose from {', '.join(CASES)}")
    args.out.mkdir(parents=True, exist_ok=True)
    cluster = Cluster(args.directory, pathlib.Path(tempfile.mkdtemp(prefix="kubernetes-", dir=args.out)))
    cluster.kills = args.kills
    say(f"the runs are in {cluster.out}")
    failures = [failure for name in args.cases or CASES if (failure := failure_of(name, cluster))]
    raise SystemExit("\n".join(failures) or 0)


if __name__ == "__main__":
    main()
