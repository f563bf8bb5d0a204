# Image with firedrill and target-service. docker/image.sh and release/build.sh supply the binaries and scenarios.

# The tag moves with each Debian update. To pin the base image, use its digest from `docker images --digests`:
#   BASE=debian@sha256:... docker/image.sh
ARG BASE=debian:bookworm-slim
FROM ${BASE}

# The tools of the `existing` and `kubernetes` backends: `nft`, `tc`, and the `docker` command without its engine. An empty value skips them.
ARG FAULT_TOOLS=yes
RUN [ -z "$FAULT_TOOLS" ] || { apt-get update \
 && apt-get install --yes --no-install-recommends nftables iproute2 \
 && cd /tmp && { apt-get download docker-cli || apt-get download docker.io; } \
 && dpkg-deb --fsys-tarfile docker*.deb | tar --extract --directory / ./usr/bin/docker \
 && rm -rf docker*.deb /var/lib/apt/lists/*; }

# An unprivileged user that owns the directories for data and bootstrap permits.
RUN useradd --system --uid 914 --no-create-home firedrill \
 && install --directory --owner firedrill --group firedrill /data /founding
COPY prefix /usr/local
COPY scenarios /scenarios

USER firedrill
WORKDIR /data
VOLUME /data
# Checks a node. docker-compose.yml overrides this for the controller.
HEALTHCHECK --interval=2s --timeout=3s --start-period=5s --retries=5 \
  CMD ["target-service", "status", "--addr", "127.0.0.1:7420"]
CMD ["target-service", "--help"]
