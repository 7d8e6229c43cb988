#!/bin/sh
# Reconciles cluster membership with the chart's values: MASTERS shards with REPLICAS replicas each.
#   members.sh grow      after pods start: forms the cluster or adds the new pods
#   members.sh shrink    before pods are deleted: moves their slots away and removes them from the cluster
# Idempotent: if interrupted, run it again.
# shellcheck disable=SC2086,SC2153  # TLS holds zero or more arguments; the chart sets NODE
set -eu

total=$((MASTERS * (1 + REPLICAS)))
host() { echo "$NODE-$1.$DOMAIN"; }
at() { echo "$(host "$1"):6379"; }
numbers() { seq 0 $((total - 1)); }
entries=$(for number in $(numbers); do at "$number"; done | paste -sd, -)

change() {
    echo "slotward cluster $*"
    slotward cluster "$@" --cluster "$entries" $TLS
}

# Prints the reply to a CLUSTER subcommand from the first node that is in the cluster.
ask() {
    for number in $(numbers); do
        answer=$(timeout 5 redis-cli $TLS -h "$(host "$number")" -p 6379 cluster "$1" 2>/dev/null) || continue
        case "$answer" in *cluster_slots_assigned:0* | '') ;; *) echo "$answer" && return ;; esac
    done
}
# Lists each node's address, its role and whether it owns slots.
members() { ask nodes | awk '{ sub(/[@,].*/, "", $2); print $2, ($3 ~ /master/ ? "master" : "replica"), (NF > 8) }'; }
masters() { members | grep -c ' master 1$' || true; }
is_member() { members | grep -q "^$1 "; }

grow() {
    if ! ask info | grep -q cluster_slots_assigned:16384; then
        # shellcheck disable=SC2046
        change form --masters "$MASTERS" --timeout-s 600 $(for number in $(numbers); do at "$number"; done)
    fi
    for number in $(numbers); do
        node=$(at "$number")
        if is_member "$node"; then continue; fi
        if [ "$(masters)" -lt "$MASTERS" ]; then change add --master "$node"; else change add "$node"; fi
    done
    # Scaling down may have removed only masters or only replicas, so adjust the roles.
    while [ "$(masters)" -gt "$MASTERS" ]; do
        node=$(members | sed -n 's/ master 1$//p' | sort -V | tail -n 1)
        change remove "$node"
        change add "$node"
    done
    while [ "$(masters)" -lt "$MASTERS" ]; do
        node=$(members | sed -n 's/ replica .$//p' | sort -V | tail -n 1)
        change remove "$node"
        change add --master "$node"
    done
}

shrink() {
    # Without working DNS, pods that still own slots would appear to be gone.
    if ! getent hosts "kubernetes.default.svc.${DOMAIN#*.svc.}" >/dev/null; then
        echo "DNS lookup failed: cannot determine which pods exist." >&2
        exit 1
    fi
    last=$total
    while getent hosts "$(host "$last")" >/dev/null; do last=$((last + 1)); done
    while [ "$last" -gt "$total" ]; do
        last=$((last - 1))
        change remove "$(at "$last")"
    done
}

"$1"
