"""Helpers for cases.py: runs firedrill, and inspects the cluster without it."""

import json
import pathlib
import signal
import subprocess
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent
DEFAULT_VALUES = {"allowDrain": "true", "attachNamespaces": "{store}", "allowImages": "{localhost/etcd:1,localhost/busybox:1}"}


def sh(*command, check=True, stdin=None):
    done = subprocess.run([str(word) for word in command], input=stdin, capture_output=True, text=True, timeout=300)
    assert not check or done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout if check else done.stdout + done.stderr


def kubectl(line, *words, **options):
    return sh("kubectl", *line.split(), *words, **options)


def items(line):
    return json.loads(kubectl(f"get {line} -o json"))["items"]


def until(what, condition, timeout=60):
    """Polls `condition` until it returns a true value, and returns that."""
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.05)
    return value


class Inconclusive(AssertionError):
    """A run was unexpectedly inconclusive, as on a busy machine."""


class Run:
    """One `firedrill run --backend kubernetes`, or a batch with `--pods`."""

    def __init__(self, firedrill, scenario, directory, options):
        self.directory, self.log = directory, directory.with_suffix(".log")
        backend = [] if "--pods" in options else ["--backend", "kubernetes"]
        command = [firedrill, "run", scenario, *backend, "--out", directory, *options]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def until(self, what, condition):
        """Like `until`, but fails at once if the run ends first."""
        until(what, lambda: condition() or self.process.poll() is not None, 180)
        assert (value := condition()), f"the run ended without {what}:\n{self.log.read_text()}"
        return value

    def prints(self, text):
        self.until(f"`{text}`", lambda: text in self.log.read_text())
        return self

    def interrupt(self):
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(200)

    def ends(self, code, *texts):
        """Returns run.json, if there is one."""
        actual, output = self.process.wait(600), self.log.read_text()
        if actual != code:
            reasons = "; ".join(line.strip(" •") for line in output.splitlines() if "•" in line)
            raise (Inconclusive if actual == 5 else AssertionError)(f"exit {actual}, expected {code}: {reasons}\n{output}")
        for text in texts:
            assert text in " ".join(output.split()), f"no `{text}` in:\n{output}"
        result = self.directory / "run.json"
        return json.loads(result.read_text()) if result.exists() else None


class Cluster:
    def __init__(self, directory, out):
        self.directory, self.out, self.firedrill = directory, out, directory / "firedrill"
        self.values, self.runs = None, []

    def install(self, **values):
        """Installs the chart with these values, unless it already has them."""
        kubectl("apply -f", ROOT / "kubernetes/etcd.yaml")
        kubectl("label --overwrite node node1 node2 firedrill.drain=allowed")
        if values != self.values:
            settings = [f"--set={key}={value}" for key, value in {**DEFAULT_VALUES, **values}.items()]
            sh("helm", "upgrade", "--install", "firedrill", ROOT / "kubernetes/chart", "-n", "firedrill", "--create-namespace", *settings)
            self.values = values
        self.wait_until_ready()

    def wait_until_ready(self):
        for workload in ["deployment/firedrill-controller", "daemonset/firedrill-agent", "deployment/firedrill-generator"]:
            kubectl(f"-n firedrill rollout status {workload} --timeout=120s")
        kubectl("-n store rollout status statefulset/etcd --timeout=120s")

    def reset_etcd(self):
        """Starts etcd without data or restart back-off."""
        kubectl("-n store delete statefulset,pvc --all --cascade=foreground")
        kubectl("apply -f", ROOT / "kubernetes/etcd.yaml")
        self.wait_until_ready()

    def scenario(self, name, *replacements):
        """Returns a shipped scenario, or a copy in which each (old, new) text is replaced."""
        path = ROOT / f"scenarios/{name}.yaml"
        if replacements:
            text, path = path.read_text(), self.out / f"{len(self.runs)}-{path.name}"
            for old, new in replacements:
                assert old in text, old
                text = text.replace(old, new)
            path.write_text(text)
        return path

    def run(self, name, *replacements, options=("-n", "store")):
        scenario = self.scenario(name, *replacements)
        directory = self.out / f"{len(self.runs)}-{pathlib.Path(name).name}"
        self.runs.append(Run(self.firedrill, scenario, directory, options))
        return self.runs[-1]

    def on_node(self, host, script):
        return sh(ROOT / "kubernetes/local-cluster.sh", "node", self.directory, host.removeprefix("node"), "sh", "-c", script)

    def faults_on(self, host):
        """Lists the frozen cgroups and the pods' rules and queues, as the node's kernel reports them."""
        return self.on_node(host, """
            grep -rlx FROZEN /sys/fs/cgroup/freezer --include=freezer.state
            grep -rlx 1 /sys/fs/cgroup/unified --include=cgroup.freeze
            for pod in /run/netns/*; do
                nsenter --net=$pod sh -c 'nft list ruleset | grep saddr; ip link show; tc qdisc show' |
                    grep -E 'saddr|firedrill0:|ingress'
            done 2>/dev/null; true""").splitlines()

    def faults(self):
        return self.faults_on("node1") + self.faults_on("node2")

    def cordons(self):
        return [it["metadata"]["name"] for it in items("nodes") if it["spec"].get("unschedulable")]

    def residue(self):
        namespaces = [it["metadata"]["name"] for it in items("namespaces")]
        return self.faults() + self.cordons() + [name for name in namespaces if name.startswith("firedrill-run-")]

    def kill(self, pod):
        """Sends SIGKILL to the container of one of the chart's pods, from its node."""
        container = pod["status"]["containerStatuses"][0]["containerID"].split("/")[-1]
        self.on_node(pod["spec"]["nodeName"], f"ctr -n k8s.io tasks kill --signal SIGKILL {container}")


def component(name):
    return [pod for pod in items(f"pods -n firedrill -l firedrill.component={name}") if "deletionTimestamp" not in pod["metadata"]]


def say(text):
    print(text, flush=True)
