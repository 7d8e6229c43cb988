#!/bin/sh
# Container entry point. Accepts the same arguments as the official Redis image:
#   (none)                                 a node with its defaults
#   --appendonly yes, /etc/my.conf         a node with options or a configuration file
#   redis-server …, redis-sentinel …       a node, a sentinel
#   slotward …, redis-cli …, sh            any other program in the image
# When started as root, changes the owner of the working directory (/data) to `redis` and runs nodes and sentinels as
# that user. With --user, ownership is left unchanged.
set -e

# first arg is an option or a configuration file
case "${1-}" in
'' | -* | *.conf | *.yaml | *.yml) set -- redis-server "$@" ;;
esac

case "$1" in
redis-server | redis-sentinel | valkey-server | valkey-sentinel) serves=yes ;;
slotward)
    case "${2-}" in
    server | sentinel) serves=yes ;;
    *) serves=no ;;
    esac ;;
*) serves=no ;;
esac

# is_told NAME ARGUMENT...: succeeds if an option or a configuration file in the arguments sets NAME.
is_told() {
    option="--$1"
    line="^[[:space:]]*$(echo "$1" | sed 's/-/[-_]/g')"
    shift
    for word in "$@"; do
        case "$word" in
        "$option") return 0 ;;
        *.conf | *.yaml | *.yml)
            if grep -qiE "$line" "$word" 2>/dev/null; then return 0; fi ;;
        esac
    done
    return 1
}

# Succeeds if port 9121 (hex 23A1) is free. Containers in one pod or on the host network share ports.
is_9121_free() {
    ! cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | grep -qE '^ *[0-9]+: [0-9A-F]+:23A1 [0-9A-F:]+ 0A '
}

if [ "$serves" = yes ]; then
    # Turn protected mode off by default: only published ports are exposed, and clients do not connect through the
    # container's loopback interface.
    if [ -z "${SLOTWARD_PROTECTED_MODE+told}" ] && ! is_told protected-mode "$@"; then
        SLOTWARD_PROTECTED_MODE=no
        export SLOTWARD_PROTECTED_MODE
    fi
    # Serve metrics and health checks on redis_exporter's port.
    if [ -z "${SLOTWARD_HTTP_PORT+told}" ] && ! is_told http-port "$@" && is_9121_free; then
        SLOTWARD_HTTP_PORT=9121
        export SLOTWARD_HTTP_PORT
    fi
    if [ "$(id -u)" = 0 ]; then
        find . \! -user redis -exec chown redis:redis '{}' +
        exec setpriv --reuid=redis --regid=redis --clear-groups -- "$@"
    fi
fi

exec "$@"
