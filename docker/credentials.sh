#!/usr/bin/env bash
# Creates the token and the self-signed certificate of the controller in docker-compose.yml, unless they exist.
# To replace them, delete docker/credentials and run this again.
set -euo pipefail
cd "$(dirname "$0")"

[ ! -f credentials/token ] || exit 0
# The container runs as another user, so the files are readable and the directory keeps them private.
install --directory --mode 700 credentials
cd credentials
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=firedrill-controller \
  -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:localhost,DNS:controller,IP:127.0.0.1 \
  -keyout key.pem -out cert.pem
openssl rand -hex 32 >token
chmod 644 key.pem cert.pem token
