#!/bin/sh
# Creates a CA and one certificate for the compose profile `regions`, unless they exist.
set -eu
cd /certificates
[ ! -e ready ] || exit 0
openssl req -x509 -newkey ed25519 -nodes -days 3650 -subj /CN=Regions -keyout ca.key -out ca.crt
openssl req -x509 -newkey ed25519 -nodes -days 3650 -subj /CN=node -addext basicConstraints=critical,CA:FALSE \
    -CA ca.crt -CAkey ca.key -keyout node.key -out node.crt
chown redis node.key
touch ready
