#!/bin/sh
# Pre-removal script. dpkg passes `remove` or `upgrade`; rpm passes the number of remaining versions.
set -e

case "$1" in
remove | 0) ;;
*) exit 0 ;;
esac

if [ -d /run/systemd/system ]; then
    # A master hands over first.
    systemctl disable --now slotward.service slotward-sentinel.service
fi
