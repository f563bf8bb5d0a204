#!/usr/bin/env bash
# Installs NATS, RabbitMQ, PostgreSQL, Valkey, etcd, ejabberd, Mosquitto, MongoDB and Patroni into PREFIX, from Debian,
# conda-forge and PyPI.
# Add PREFIX/bin to PATH afterwards.
# Usage: scenarios/systems/install.sh PREFIX
# Needs Debian 12 or newer, python3-venv and micromamba, but not root. Changes nothing outside PREFIX except their caches.
# What is already installed is kept; delete PREFIX to upgrade.
set -euo pipefail
[ $# = 1 ] || { echo "usage: $0 PREFIX" >&2; exit 2; }
mkdir -p "$1/bin"
prefix=$(realpath "$1")
conda_packages=(valkey-server=9.1.0 rabbitmq-server=4.2.5 postgresql=18.6 mosquitto=2.0.20 mongodb=8.3.7)

# unpack_debian SUITE[-NAME] PACKAGE...: unpacks the packages into PREFIX/SUITE[-NAME], using the host's mirror and keys with a
# private apt state.
unpack_debian() {
  local suite=${1%%-*} state=$prefix/apt mirror package
  [ ! -d "$prefix/$1" ] || return 0
  # shellcheck disable=SC2016 # apt expands the variable
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' |
    awk -v release="$(. /etc/os-release && echo "$VERSION_CODENAME")" '$2 == release && $1 ~ /\/debian\/$/ && !seen++ { print $1 }')
  [ -n "$mirror" ] || { echo "apt's sources name no Debian mirror; install nats-server and etcd another way" >&2; exit 1; }
  rm -rf "$state"
  mkdir -p "$state"/{lists/partial,cache,root}
  touch "$state/status"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >"$state/sources.list"
  # A private configuration directory would lose the host's proxy, so only its update hooks are cleared.
  printf '#clear %s;\n' APT::Update::{Pre-Invoke,Post-Invoke,Post-Invoke-Success} Acquire::IndexTargets::deb::DEP-11 >"$state/apt.conf"
  local apt=(apt-get -qq -c "$state/apt.conf" -o "Dir::Etc::SourceList=$state/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$state/lists" -o "Dir::State::Status=$state/status" -o "Dir::Cache=$state/cache"
    -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
  "${apt[@]}" update --error-on=any
  (cd "$state" && "${apt[@]}" download "${@:2}")
  for package in "$state"/*.deb; do dpkg -x "$package" "$state/root"; done
  mv "$state/root" "$prefix/$1"
  rm -rf "$state"
}

# link DIRECTORY PROGRAM...: only the servers' own programs go into PREFIX/bin, so that it hides no other tool of the host.
link() {
  local program
  for program in "${@:2}"; do
    [ -x "$prefix/$1/$program" ] || { echo "$prefix/$1/$program is missing; delete $prefix and try again" >&2; exit 1; }
    ln -sfn "../$1/$program" "$prefix/bin/$program"
  done
}

# Debian keeps one version per suite, so these cannot be pinned.
unpack_debian unstable nats-server etcd-server etcd-client
unpack_debian bookworm etcd-server
link unstable/usr/sbin nats-server
link unstable/usr/bin etcd etcdctl
ln -sfn ../unstable/usr/bin/etcd "$prefix/bin/etcd-3.5"
ln -sfn ../bookworm/usr/bin/etcd "$prefix/bin/etcd-3.4"
for version in 3.4 3.5; do
  [[ $("$prefix/bin/etcd-$version" --version) == "etcd Version: $version."* ]] ||
    { echo "$prefix/bin/etcd-$version is not etcd $version: Debian has changed its version" >&2; exit 1; }
done

unpack_debian bookworm-ejabberd ejabberd libexpat1 libyaml-0-2 \
  erlang-{asn1,base,base64url,crypto,idna,inets,jiffy,jose,mnesia,os-mon,public-key,runtime-tools,ssl,syntax-tools,unicode-util-compat,xmerl} \
  erlang-p1-{acme,cache-tab,eimp,mqtree,pkix,stringprep,stun,tls,utils,xml,xmpp,yaml,yconf,zlib}
# Debian's scripts have fixed paths, and run only as the user `ejabberd`.
root=$prefix/bookworm-ejabberd
sed -i "s|ROOTDIR=/.*|ROOTDIR=$root/usr/lib/erlang|" "$root/usr/lib/erlang/bin/erl"
sed -E -e "s#^(ERL|EPMD)=\"#&$root#" -e 's/^INSTALLUSER=.*/INSTALLUSER=/' -e 's/echo "WARNING: .* as root".*//' \
  -e "s#^ERL_LIBS='(.*)'#ERL_LIBS='$root\\1'; export LD_LIBRARY_PATH='$root\\1:$root/lib/$(uname -m)-linux-gnu'#" \
  "$root/usr/sbin/ejabberdctl" >"$prefix/bin/ejabberdctl"
chmod +x "$prefix/bin/ejabberdctl"

if [ "$(cat "$prefix/conda/installed" 2>/dev/null)" != "${conda_packages[*]}" ]; then
  rm -rf "$prefix/conda"
  micromamba create --quiet --yes --prefix "$prefix/conda" --override-channels --channel conda-forge "${conda_packages[@]}"
  echo "${conda_packages[*]}" >"$prefix/conda/installed"
fi
link conda/bin mongod mosquitto_passwd valkey-{server,cli} postgres initdb psql pg_{basebackup,controldata,ctl,isready,rewind,waldump}
link conda/sbin mosquitto
# RabbitMQ's scripts look for Erlang on PATH.
for program in rabbitmqctl rabbitmq-{server,diagnostics,plugins,queues,upgrade}; do
  rm -f "$prefix/bin/$program"
  # shellcheck disable=SC2016 # expanded when the wrapper runs
  printf '#!/bin/sh\nPATH="%s:$PATH" exec %s "$@"\n' "$prefix/conda/lib/rabbitmq/sbin:$prefix/conda/bin" "$program" >"$prefix/bin/$program"
  chmod +x "$prefix/bin/$program"
done

[ -x "$prefix/python/bin/pip" ] || python3 -m venv "$prefix/python"
"$prefix/python/bin/pip" install --quiet --disable-pip-version-check 'patroni[etcd3,psycopg3]==4.1.5' pymongo==4.20.3 \
  "$(dirname "$(realpath "$0")")/../../python"
link python/bin patroni patronictl firedrill-driver-mongodb
echo "installed; run: export PATH=$prefix/bin:\$PATH"
