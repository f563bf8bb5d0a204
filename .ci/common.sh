# Shared by .ci/run and .ci/full. Source it from the repository root.

# Built dependencies outlive the clone. Concurrent jobs on one machine each need their own CI_CACHE.
export CARGO_TARGET_DIR="${CI_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/firedrill/ci}"
export CARGO_INCREMENTAL=0
# With CI set, a test whose tool is missing fails instead of being skipped.
export CI=true
servers=$CARGO_TARGET_DIR/systems
PATH=$PATH:/usr/sbin:$CARGO_TARGET_DIR/tools/bin:$CARGO_TARGET_DIR/jaeger/bin:$CARGO_TARGET_DIR/linters/bin:$servers/bin:$CARGO_TARGET_DIR/drivers/debug
firedrill=$CARGO_TARGET_DIR/release/firedrill
python=$CARGO_TARGET_DIR/venv/bin/python

# Stalls of a shared disk would show as outages, so runs write to memory.
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi
# Run directories are removed at the end, unless CI_OUT names a directory to keep them in.
out=$(mktemp -d -p "${CI_OUT:-${TMPDIR:-/tmp}}")
idle_group=/sys/fs/cgroup/cpu$(sed -En 's/^[0-9]+:cpu(,cpuacct)?://p' /proc/self/cgroup)/firedrill-ci-$$
trap 'remove_idle_group; rm -rf "$CARGO_TARGET_DIR/firedrill"; [ -n "${CI_OUT:-}" ] || rm -rf "$out"' EXIT
# Drills write below the target directory.
mkdir -p "$CARGO_TARGET_DIR" "$out/drills"
rm -rf "$CARGO_TARGET_DIR/firedrill"
ln -s "$out/drills" "$CARGO_TARGET_DIR/firedrill"

step() { printf '\n== %s (at %s s)\n' "$*" "$SECONDS"; }

# scenarios NAME [OPTION]... FILE...: runs scenario files into $out/NAME. Each must end as its `expect` section says.
scenarios() {
  local timeout=(--timeout 120s)
  [[ $* != *--timeout* ]] || timeout=()
  "$firedrill" run --as-expected --retries 2 "${timeout[@]}" --out "$out/$1" "${@:2}"
}

# last_run NAME SCENARIO: prints the directory of the attempt at SCENARIO that counted in the batch NAME.
last_run() { printf '%s\n' "$out/$1/$2"/* | sort --version-sort | tail -n 1; }

# Valkey acknowledges a write before a replica has it, so a kill may lose that one write.
valkey_leader_kill() {
  for attempt in 1 2 3; do
    scenarios "valkey-$attempt" scenarios/systems/valkey-leader-kill.yaml && return
    .ci/lost_last_write.py "$(last_run "valkey-$attempt" valkey-leader-kill)/run.json" || break
  done
  return 1
}

# install_tools [SYSTEM]...: installs the tools, and the servers of these systems or else of all.
install_tools() {
  docker info >/dev/null || { echo "CI needs a running Docker engine and docker-compose"; return 1; }
  local missing=() sudo=() pair
  for pair in etcd:etcd-server etcdctl:etcd-client redis-server:redis-server fusermount3:fuse3 debootstrap:debootstrap nft:nftables \
    containerd:containerd runc:runc iptables:iptables tc:iproute2 openssl:openssl \
    strip:binutils python3:python3 chromium:chromium rsvg-convert:librsvg2-bin nginx:nginx-light; do
    command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
  done
  command -v prometheus >/dev/null || missing+=(prometheus)
  python3 -c 'import ensurepip' 2>/dev/null || missing+=(python3-venv)
  if [ "${#missing[@]}" -gt 0 ]; then
    [ "$(id -u)" = 0 ] || sudo=(sudo)
    "${sudo[@]}" apt-get update -qq
    "${sudo[@]}" apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
  fi
  if ! command -v cargo-deny >/dev/null; then
    micromamba create --quiet --yes --prefix "$CARGO_TARGET_DIR/tools" --channel conda-forge cargo-deny ||
      cargo install --locked --root "$CARGO_TARGET_DIR/tools" cargo-deny
  fi
  command -v jaeger-all-in-one >/dev/null ||
    micromamba create --quiet --yes --prefix "$CARGO_TARGET_DIR/jaeger" --channel conda-forge jaeger-all-in-one=1.31.0
  [ -x "$CARGO_TARGET_DIR/linters/bin/mdbook" ] ||
    micromamba create --quiet --yes --prefix "$CARGO_TARGET_DIR/linters" --channel conda-forge actionlint shellcheck lychee kubernetes-helm mdbook=0.5
  release/firedrill-install "$servers" "$@"
  [ -x "$python" ] || python3 -m venv "$CARGO_TARGET_DIR/venv"
  "$python" -m pip install --quiet --disable-pip-version-check --requirement docker/telemetry/requirements.txt './python[test]'
  docker/base-image.sh
  # The default container network may have no route to Debian's packages.
  docker build --quiet --network host --tag firedrill-redis:local docker/redis
}

# drivers COMMAND [OPTION]...: runs a Cargo command in the drivers' workspace.
drivers() { cargo "$1" --locked --manifest-path drivers/Cargo.toml --target-dir "$CARGO_TARGET_DIR/drivers" "${@:2}"; }

# The options of Cargo that add the Docker and Kubernetes backends, and the members that need them.
everything=(--workspace --all-features)

# list_tests [OPTION]...: prints the name of each test that is not a unit test, after the number of tests with that name.
list_tests() { cargo test --quiet --test '*' "$@" -- --list | sed -n 's/: test$//p' | sort | uniq -c | sed 's/^ *//' | sort; }

# when_idle COMMAND... &: runs it in the background, on processor time that nothing else wants.
when_idle() {
  mkdir -p "$idle_group"
  echo 1 >"$idle_group/cpu.idle" || echo 2 >"$idle_group/cpu.shares"
  echo "$BASHPID" >"$idle_group/cgroup.procs"
  "$@"
}

remove_idle_group() {
  for _ in {1..20}; do
    [ -d "$idle_group" ] && ! rmdir "$idle_group" 2>/dev/null || return 0
    xargs -r kill -KILL <"$idle_group/cgroup.procs" || true
    sleep 0.1
  done
}

# simulate FILE...: runs the chat scenarios among the files in virtual time.
simulate() {
  local chat
  mapfile -t chat < <(grep -lE 'kind: messaging|preset: chat' "$@")
  scenarios sim --backend sim --jobs 2 --timeout 3000s "${chat[@]}"
}

# assert_lacks BACKEND: the README's build has no optional backends, and must say how to get one.
assert_lacks() {
  local code=0
  "$firedrill" run --backend "$1" scenarios/chat/fault/leader-kill.yaml 2>"$out/refusal" || code=$?
  [ "$code" = 4 ] && grep -qe "--features $1" "$out/refusal" || { cat "$out/refusal"; return 1; }
}

# kubernetes [CASE]...: runs cases of kubernetes/cases.py on a local cluster.
kubernetes() { FIREDRILL_PROGRAM=$firedrill kubernetes/test.sh --out "$out" "$@"; }

# with_servers COMMAND...: prefers the installed servers to older ones of the host.
with_servers() { PATH=$servers/bin:$PATH "$@"; }

# Cargo compares modification times, so it could mistake another checkout's build for this one's.
discard_other_checkouts_build() {
  local stamp=$CARGO_TARGET_DIR/checkout profile
  if [ "$(cat "$stamp" 2>/dev/null)" = "$PWD" ]; then return; fi
  for profile in test release; do cargo clean --quiet --profile "$profile" --workspace; done
  cargo clean --quiet --manifest-path drivers/Cargo.toml --target-dir "$CARGO_TARGET_DIR/drivers" --workspace
  echo "$PWD" >"$stamp"
}

# main_job SEED: runs the README's scenario, then checks and replays its history.
main_job() {
  local run
  scenarios main --seed "$1" scenarios/outages/whatsapp-2014-vlan.yaml
  run=$(last_run main whatsapp-2014-vlan)
  .ci/main_job.py "$run"
  "$firedrill" check "$run"
  "$firedrill" replay "$run" >/dev/null
}

# python_tests ARGUMENT...: runs pytest on a copy of python/, so that its runs and caches are written to $out.
python_tests() {
  cp -r python "$out"
  (cd "$out" && FIREDRILL_PROGRAM=$firedrill KV_STORE=$CARGO_TARGET_DIR/debug/examples/kv_store "$python" -m pytest --quiet "$@")
}

assert_docker_is_clean() {
  local left
  left=$(docker ps --all --quiet --filter label=firedrill.run; docker network ls --quiet --filter label=firedrill.run
    docker ps --all --quiet --filter name=firedrill-compose-; docker volume ls --quiet --filter name=firedrill-compose-)
  [ -z "$left" ] || { echo "left on the Docker engine: $left"; return 1; }
}
