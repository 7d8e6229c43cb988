# One image for nodes, sentinels and tools. It accepts the arguments of the official Redis image (see
# deploy/docker/docker-entrypoint.sh). Requires BuildKit, Docker's default builder.

ARG RUST_IMAGE=rust:1.100-slim-bookworm
FROM ${RUST_IMAGE} AS build
# jemalloc and AWS-LC are compiled from C; the other packages are for scripts/ship.sh. Versions are not pinned, because
# Debian keeps only the newest.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends build-essential openssl redis-tools \
    && rm -rf /var/lib/apt/lists/* \
    && { [ -x "$(rustc --print target-libdir)/../bin/llvm-profdata" ] || rustup component add llvm-tools; }
WORKDIR /src
COPY . .
# Each platform has its own caches, which one build uses at a time. Otherwise a build could copy the binary of another.
ARG TARGETPLATFORM
# `no` builds a slower binary in a third of the time.
ARG OPTIMISE=yes
# The commit shown by `slotward --version`. The build context has no Git history.
ARG BUILD_COMMIT=""
# Cache mounts are not part of the layer, so copy the binary out. Arm kernels use 4, 16 or 64 KiB pages; an allocator
# built for the largest size works with all three.
RUN --mount=type=cache,id=slotward-registry-$TARGETPLATFORM,sharing=locked,target=/usr/local/cargo/registry \
    --mount=type=cache,id=slotward-target-$TARGETPLATFORM,sharing=locked,target=/src/target \
    if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi \
    && if [ "$OPTIMISE" = yes ]; then scripts/ship.sh && cp target/slotward-shipped /usr/local/bin/slotward; \
    else cargo build --release --locked -p slotward && cp target/release/slotward /usr/local/bin/slotward; fi \
    && strip --strip-unneeded /usr/local/bin/slotward

FROM debian:bookworm-slim
# Same UID and GID as the official Redis image, so that its volumes remain usable.
# hadolint ignore=DL3008
RUN groupadd -r -g 999 redis && useradd -r -g redis -u 999 redis \
    && apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates openssl redis-tools \
    && rm -rf /var/lib/apt/lists/* \
    && mkdir /data && chown redis:redis /data
COPY --from=build /usr/local/bin/slotward /usr/local/bin/slotward
COPY deploy/docker/docker-entrypoint.sh deploy/docker/docker-healthcheck.sh /usr/local/bin/
# Under these names, the binary accepts the corresponding Redis command line.
RUN ln -s slotward /usr/local/bin/redis-server && ln -s slotward /usr/local/bin/redis-sentinel \
    && ln -s slotward /usr/local/bin/valkey-server && ln -s slotward /usr/local/bin/valkey-sentinel
VOLUME /data
WORKDIR /data
EXPOSE 6379 9121
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s --retries=3 \
    CMD ["slotward", "health"]
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
