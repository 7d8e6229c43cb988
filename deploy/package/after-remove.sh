#!/bin/sh
# Post-removal script. dpkg passes `remove`, `purge` or `upgrade`; rpm passes the number of remaining versions. Data is
# never deleted.
set -e

case "$1" in
remove | purge | 0) ;;
*) exit 0 ;;
esac

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi

for folder in /var/lib/slotward /var/lib/slotward-sentinel; do
    if [ -d "$folder" ] && ! rmdir "$folder" 2>/dev/null; then
        echo "keeping $folder, which contains data"
    fi
done
