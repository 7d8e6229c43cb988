#!/bin/sh
# Health check for the container's node or sentinel. An alias for `slotward health`.
# Usage: docker-healthcheck.sh [PID]
set -eu
exec slotward health "$@"
