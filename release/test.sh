#!/usr/bin/env bash
# Installs the artefacts in DIR into bare Debian containers, and uses them as an ordinary user. Prints the time of each step.
# Usage: release/test.sh DIR [wheel|deb|archive|image]...
set -euo pipefail
[ -f "${1:-}/SHA256SUMS" ] || { echo "usage: release/test.sh DIR, with the output of release/build.sh" >&2; exit 2; }
dist=$(realpath "$1") cases=(wheel deb archive image)
[ $# = 1 ] || cases=("${@:2}")
cd "$(dirname "$0")/.."
(cd "$dist" && sha256sum --quiet --check SHA256SUMS)
container=firedrill-release-test-$$
trap 'docker rm --force "$container" >/dev/null 2>&1' EXIT
TIMEFORMAT='== %1R s'

# as USER COMMAND: runs a shell command in the container.
as() {
  echo "== $1: $2"
  time docker exec --user "$1" --workdir /home/user "$container" bash -ec "$2"
}

# The host's network, certificates and apt settings reach its package mirrors.
start() {
  docker run --detach --init --name "$container" --network host --tmpfs /home:exec \
    --volume "$dist:/dist:ro" --volume "$PWD/python/examples:/examples:ro" \
    --volume /etc/ssl/certs/ca-certificates.crt:/ca.crt:ro --env PIP_CERT=/ca.crt debian:bookworm-slim sleep 1800 >/dev/null
  docker exec "$container" useradd --create-home user
  apt-config dump Acquire::Check-Valid-Until Acquire::http Acquire::https |
    docker exec --interactive "$container" tee /etc/apt/apt.conf.d/99host >/dev/null
}

for case in "${cases[@]}"; do
  start
  case $case in
    wheel)
      as root 'apt-get -qq update; apt-get -qq install --no-install-recommends python3-venv >/dev/null 2>&1'
      as user 'python3 -m venv venv; venv/bin/pip install --quiet /dist/*.whl pytest'
      as user 'venv/bin/firedrill run whatsapp-2014-vlan'
      as user 'cp /examples/test_leader_kill.py .; venv/bin/pytest --quiet test_leader_kill.py'
      as user 'venv/bin/firedrill doctor --system nats | grep "MISSING.*firedrill-install"'
      as user 'venv/bin/firedrill-install ~/servers nats'
      as user 'PATH=~/venv/bin:~/servers/bin:/usr/bin:/bin; firedrill doctor --system nats; firedrill new --system nats; firedrill run nats-drill.yaml'
      ;;
    deb)
      as root 'apt-get -qq install /dist/*.deb'
      as user 'firedrill run whatsapp-2014-vlan'
      as user '. /usr/share/bash-completion/completions/firedrill; complete -p firedrill; dpkg -L firedrill | grep man1/firedrill.1'
      ;;
    archive)
      as user 'tar -xf /dist/*-linux.tar.gz --strip-components 1'
      as user 'bin/firedrill run leader-kill --backend sim --out a; bin/firedrill run leader-kill --backend sim --out b >/dev/null'
      as user 'bin/firedrill history a >a.json; bin/firedrill history b >b.json; cmp <(sed 1d a.json) <(sed 1d b.json)'
      ;;
    image)
      image=$(docker load --quiet --input "$dist"/*.image.tar.gz)
      image=${image##* }
      docker run --rm "$image" sh -ec 'target-service --version; firedrill driver test -- firedrill-driver mqtt; firedrill kubernetes --help'
      helm template --kube-version 1.30.0 "$dist"/*.tgz | grep -F "$image"
      ;;
    *) echo "unknown case $case; choose from: wheel deb archive image" >&2; exit 2 ;;
  esac
  docker rm --force "$container" >/dev/null
done
