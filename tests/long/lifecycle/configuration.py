"""The members' configuration files."""

# Long enough for a busy machine, and short enough to wait for hundreds of times.
DOWN_AFTER_S = 3
TIMING = [
    "lease-ms 2500", f"down-after-ms {DOWN_AFTER_S * 1000}", "heartbeat-ms 300",
    "raft-heartbeat-ms 250", "raft-election-min-ms 700", "raft-election-max-ms 1200",
]
# With these, not even a crash of everything may lose a write.
DURABLE = ["appendonly yes", "appendfsync always", "write-acks insync", "insync-durable yes", "insync-timeout 15000"]
SENTINEL_PORT = 26379


def listening(access, port):
    if not access.context:
        return [f"port {port}", "protected-mode no"]
    return ["port 0", f"tls-port {port}", "protected-mode no", f"tls-cert-file {access.identity}",
            f"tls-key-file {access.identity}", f"tls-ca-cert-file {access.trusted}", "tls-replication yes",
            "tls-cluster yes"]


def place(deployment, member):
    """The lines that depend on the machine."""
    lines = [f"zone {member.machine.zone}"] if member.machine.zone else []
    if deployment.form == "published":
        return [*lines, f"cluster-announce-ip {member.host}",
                f"cluster-announce-{'tls-' * deployment.tls}port {member.announced_port}",
                f"cluster-announce-bus-port {member.announced_port + 10000}"]
    if not deployment.is_monitored:
        return [*lines, f"announce-ip {member.host}"]
    if deployment.names:
        lines.append(f"{'replica-' if member.is_node else 'sentinel '}announce-ip {member.host}")
    return lines


def _node(deployment, access, member, contacts):
    lines = [*DURABLE, "io-threads 1", 'save ""', "repl-diskless-sync-delay 0", "tcp-backlog 511",
             f"user app on >{access.passwords['app']} ~* &* +@all"]
    if deployment.database:
        lines.append("min-replicas-to-write 1")
    if deployment.is_cluster:
        # Otherwise the loss of one shard would stop all.
        lines += ["cluster-enabled yes", "cluster-require-full-coverage no"]
    if deployment.is_monitored:
        master = contacts.masters[member.group]
        return lines if master == member.address else [*lines, f"replicaof {master.replace(':', ' ')}"]
    if not deployment.is_embedded:
        lines.append(f"sentinels {' '.join(contacts.sentinels)}")
    return lines if deployment.is_cluster else [*lines, f"shard-name {member.group}"]


def _sentinel(deployment, access, member, contacts):
    if deployment.joining == "peers":
        return [f"peers {' '.join(contacts.sentinels)}"]
    if deployment.joining == "seeds":
        return [f"seeds {' '.join(address for address in contacts.sentinels if address != member.address)}"]
    lines = ["sentinel resolve-hostnames yes", "sentinel announce-hostnames yes"] if deployment.names else []
    for group, master in contacts.masters.items():
        lines += [f"sentinel monitor {group} {master.replace(':', ' ')} 2",
                  f"sentinel down-after-milliseconds {group} {DOWN_AFTER_S * 1000}"]
        if deployment.password:
            lines.append(f"sentinel auth-pass {group} {access.passwords['default']}")
        if deployment.joining == "stock":
            lines += [f"sentinel parallel-syncs {group} 1", f"sentinel failover-timeout {group} 180000"]
    return lines


def text(deployment, access, member, contacts):
    lines = [*listening(access, member.port), f"dir {member.directory}", *TIMING]
    if deployment.password:
        lines += [f"{name} {access.passwords['default']}" for name in ("requirepass", "masterauth")]
    lines += (_node if member.is_node else _sentinel)(deployment, access, member, contacts)
    return "\n".join([*lines, *place(deployment, member), ""])
