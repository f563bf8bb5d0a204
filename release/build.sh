#!/usr/bin/env bash
# Builds a release into the new directory DIR: an archive, a Debian package, a wheel and its source distribution, a container
# image, the Helm chart and their checksums. It uploads nothing.
#
#   release/build.sh [DIR]      defaults to dist
#
# Needs Rust, Python with venv, binutils, dpkg-deb, Helm and Docker.
set -Eeuo pipefail
fail() { echo "release/build.sh: $*" >&2; exit 1; }
trap 'fail "line $LINENO exited with status $?"' ERR
case ${1:-} in -*) sed -n '2,/^set/s/^# \{0,1\}//p' "$0"; exit 2 ;; esac
dist=$(realpath -m "${1:-dist}")
cd "$(dirname "$0")/.."
[ ! -e "$dist" ] || fail "$dist exists; name a new directory"
for tool in cargo python3 objdump dpkg-deb helm docker; do command -v "$tool" >/dev/null || fail "install $tool"; done
docker info >/dev/null
[ -z "${RUSTFLAGS+set}${CARGO_ENCODED_RUSTFLAGS+set}" ] || fail "unset RUSTFLAGS, which would replace the flag that makes simulation repeatable"

version_in() { sed -En '0,/^version/s/^version( =|:) "?([^"]*)"?/\2/p' "$1"; }
version=$(version_in Cargo.toml)
for file in drivers/Cargo.toml python/pyproject.toml kubernetes/chart/Chart.yaml; do
  [ "$(version_in "$file")" = "$version" ] || fail "$file has version $(version_in "$file"), but Cargo.toml has $version"
done
glibc=2.28 arch=$(uname -m)
triple=$arch-unknown-linux-gnu name=firedrill-$version-$arch-linux
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
prefix=$work/$name share=$work/$name/share out=$work/out

echo "== programs"
# Zig links against an older glibc than the host's.
python3 -m venv "$target/release-tools"
PATH=$target/release-tools/bin:$PATH
pip install --quiet --disable-pip-version-check cargo-zigbuild==0.25.1 ziglang==0.17.1 build==1.6.1
compile() { cargo zigbuild --locked --profile dist --target "$triple.$glibc" --target-dir "$target" "$@"; }
compile --features docker,kubernetes --bin firedrill --bin target-service
compile --manifest-path drivers/Cargo.toml
programs=("$target/$triple/dist"/{firedrill,firedrill-driver,target-service})
newest=$({ echo "$glibc"; objdump -T "${programs[@]}" | grep -oP 'GLIBC_\K[0-9.]+'; } | sort -V | tail -n 1)
[ "$newest" = "$glibc" ] || fail "the programs need glibc $newest, which is newer than $glibc"
install -D -t "$prefix/bin" "${programs[@]:0:2}" release/firedrill-install

echo "== manual, completions and licences"
"$prefix/bin/firedrill" man --dir "$share/man/man1"
gzip -9n "$share"/man/man1/*
for pair in bash:bash-completion/completions/firedrill zsh:zsh/vendor-completions/_firedrill fish:fish/vendor_completions.d/firedrill.fish; do
  "$prefix/bin/firedrill" completions "${pair%:*}" | install -D -m 644 /dev/stdin "$share/${pair#*:}"
done
install -D -m 644 -t "$share/doc/firedrill" README.md CHANGELOG.md LICENSE-*
cp -r docs "$share/doc/firedrill"
release/licences.py "$triple" Cargo.toml drivers/Cargo.toml >"$share/doc/firedrill/copyright"

echo "== wheel and source distribution"
# This wheel is built from the source distribution, and has no programs. firedrill-install takes the MongoDB driver from it.
python3 -m build --quiet --outdir "$out" python
mkdir "$share/firedrill"
mv "$out"/*.whl "$share/firedrill"
FIREDRILL_WHEEL_PREFIX=$prefix FIREDRILL_WHEEL_TAG=py3-none-manylinux_${glibc/./_}_$arch python3 -m build --quiet --wheel --outdir "$out" python

echo "== archive and Debian package"
tar --create --gzip --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" --file "$out/$name.tar.gz" --directory "$work" "$name"
install -D -m 644 /dev/stdin "$work/deb/DEBIAN/control" <<END
Package: firedrill
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: $(git log -1 --format='%an <%ae>')
Installed-Size: $(du -sk "$prefix" | cut -f1)
Depends: libc6 (>= $glibc)
Suggests: fuse3, python3-venv
Section: devel
Priority: optional
Description: chaos testing for replicated services
 firedrill starts a cluster, applies load and injects faults. It measures
 recovery time and checks for data loss.
END
cp -r "$prefix" "$work/deb/usr"
dpkg-deb --root-owner-group -Zxz --build "$work/deb" "$out"

echo "== image and chart"
mkdir "$work/image"
cp -r scenarios docker/Dockerfile "$work/image"
cp -r "$prefix" "$work/image/prefix"
install "${programs[2]}" "$work/image/prefix/bin"
chmod -R a+rX "$work/image"
docker build --quiet --network host --tag "firedrill:$version" "$work/image"
docker save "firedrill:$version" | gzip >"$out/$name.image.tar.gz"
cp -r kubernetes/chart "$work"
sed -i "s/^image: .*/image: firedrill:$version/" "$work/chart/values.yaml"
helm package --app-version "$version" --destination "$out" "$work/chart"

(cd "$out" && sha256sum firedrill* >SHA256SUMS)
mkdir -p "$(dirname "$dist")"
mv -T "$out" "$dist"
du -h "$dist"/*
