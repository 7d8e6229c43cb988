#!/bin/bash
# Builds test images from existing binaries and the Dockerfiles' last stages, and saves them for Kubernetes.
# BINARY is the slotward binary. OPERATOR and OLD, an older slotward, are optional. With REGISTRY, pushes the images.
set -eu
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
cp -r deploy "$context"
images=(pause:1)

# build NAME TAG BINARY DOCKERFILE
build() {
    local image=${REGISTRY:+$REGISTRY/}$1:$2
    strip --strip-unneeded -o "$context/$1" "$3"
    printf 'FROM scratch AS build\nCOPY %s /usr/local/bin/\n' "$1" >"$context/Dockerfile"
    sed -n '/^FROM debian/,$p' "$4" >>"$context/Dockerfile"
    docker build -q -t "$image" "$context"
    [ -z "${REGISTRY-}" ] || docker push -q "$image"
    images+=("$image")
}

build slotward test "$BINARY" Dockerfile
[ -z "${OLD-}" ] || build slotward old "$OLD" Dockerfile
if [ -n "${OPERATOR-}" ]; then
    build slotward-operator test "$OPERATOR" deploy/docker/operator.Dockerfile
    printf 'FROM debian:bookworm-slim\nENTRYPOINT ["sleep", "infinity"]\n' | docker build -q -t pause:1 -
    mkdir -p "$TESTBED_DIR"
    docker save -o "$TESTBED_DIR/images.tar" "${images[@]}"
fi
