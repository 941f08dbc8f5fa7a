# syntax=docker/dockerfile:1
# Build the image in the root of the sources: docker build -f deploy/docker/Dockerfile -t tresor .
ARG BUILD_BASE=rust:1.91-slim-bookworm
ARG RUNTIME_BASE=debian:bookworm-slim

FROM ${BUILD_BASE} AS build
# These packages build the C and C++ parts: RocksDB, zstd and AWS-LC. libclang makes the bindings of RocksDB.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends clang cmake g++ libclang-dev make pkg-config \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /source
COPY . .
# The commit that `tresor --version` shows.
ARG TRESOR_COMMIT
# Compiled files stay in the builder's cache, not in a layer.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/target \
    ROCKSDB_LIB_DIR="$(scripts/rocksdb.sh)" && export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1 CARGO_TARGET_DIR=/target \
    && cargo build --release --locked -p tresor \
    && install -D --strip /target/release/tresor /out/tresor

FROM ${RUNTIME_BASE}
# qemu-utils reads and writes images that are not raw. Only tresor-publish needs curl, to write tokens to Kubernetes.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl qemu-utils \
    && rm -rf /var/lib/apt/lists/* /etc/machine-id \
    && useradd --system --uid 10001 --user-group --home-dir /var/lib/tresor --create-home --shell /usr/sbin/nologin tresor \
    && install --directory --owner=tresor --group=tresor --mode=700 /run/tresor-admin /run/tresor-join /run/tresor-trust
COPY --from=build /out/tresor /usr/bin/tresor
COPY --chmod=755 deploy/docker/tresor-ready deploy/docker/tresor-found deploy/docker/tresor-tokens deploy/docker/tresor-publish /usr/local/bin/
ENV TRESOR_HOME=/var/lib/tresor
# Tresor writes only to its home, so the rest of the file system may be read-only.
VOLUME /var/lib/tresor
USER 10001:10001
WORKDIR /var/lib/tresor
EXPOSE 7420 7421 7422 7423 7424
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/tresor"]
CMD ["--help"]
