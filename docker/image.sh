#!/usr/bin/env bash
# Builds the image firedrill:local from a `dist` build of this repository, and creates the controller's credentials.
#
#   docker/image.sh [DIR]         use the binaries in DIR instead of building them
#   BASE=IMAGE docker/image.sh    override the base image of docker/Dockerfile
#
# The binaries are built on the host, to reuse its build cache. They must not need a newer C library than that of the
# base image, which defaults to Debian 12.
set -euo pipefail
cd "$(dirname "$0")/.."

docker/credentials.sh
programs=${1:-${CARGO_TARGET_DIR:-target}/dist}
[ $# -gt 0 ] || cargo build --profile dist --features docker,kubernetes
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/prefix/bin"
for program in firedrill target-service; do
  strip -o "$context/prefix/bin/$program" "$programs/$program"
done
cp -r scenarios "$context/scenarios"
cp docker/Dockerfile "$context/"
# The image runs as another user, so grant access regardless of the umask.
chmod -R a+rX "$context"
docker build ${BASE:+--build-arg "BASE=$BASE"} --tag firedrill:local "$context"
docker run --rm firedrill:local firedrill --version
