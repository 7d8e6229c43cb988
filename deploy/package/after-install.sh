#!/bin/sh
# Post-install script. dpkg passes `configure [OLD VERSION]`; rpm passes the number of installed versions.
set -e

case "$1" in
configure) upgrades=${2:+yes} ;;
[0-9]*) if [ "$1" -gt 1 ]; then upgrades=yes; else upgrades=; fi ;;
*) exit 0 ;;
esac

# Respect Debian's policy-rc.d, which can forbid service actions.
service() {
    if command -v deb-systemd-invoke >/dev/null; then deb-systemd-invoke "$@"; else systemctl "$@"; fi
}

if ! getent passwd slotward >/dev/null; then
    systemd-sysusers slotward.conf
fi

if [ -z "$upgrades" ]; then
    # These files may contain passwords.
    chgrp slotward /etc/slotward /etc/slotward/slotward.conf /etc/slotward/sentinel.conf
    chmod 750 /etc/slotward
    chmod 640 /etc/slotward/slotward.conf /etc/slotward/sentinel.conf
fi

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    # Restart only running services. The node goes first, because a master needs its sentinel to hand over.
    if [ -n "$upgrades" ] && [ ! -e /etc/slotward/no-restart ]; then
        for unit in slotward.service slotward-sentinel.service; do
            service try-restart "$unit" || echo "$unit did not start again: see journalctl -u $unit" >&2
        done
    fi
fi
