# The Kubernetes operator. From the repository's root:
#   docker build -f deploy/docker/operator.Dockerfile -t slotward-operator .

ARG RUST_IMAGE=rust:1.100-slim-bookworm
FROM ${RUST_IMAGE} AS build
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends build-essential \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# Each platform has its own caches, which one build uses at a time. Otherwise a build could copy the binary of another.
ARG TARGETPLATFORM
RUN --mount=type=cache,id=slotward-operator-registry-$TARGETPLATFORM,sharing=locked,target=/usr/local/cargo/registry \
    --mount=type=cache,id=slotward-operator-target-$TARGETPLATFORM,sharing=locked,target=/src/target \
    if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi \
    && cargo build --release --locked -p slotward-operator \
    && strip --strip-unneeded -o /usr/local/bin/slotward-operator target/release/slotward-operator

FROM debian:bookworm-slim
COPY --from=build /usr/local/bin/slotward-operator /usr/local/bin/slotward-operator
USER 999:999
ENTRYPOINT ["slotward-operator"]
