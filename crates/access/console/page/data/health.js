/** Cluster health findings with advice, most severe first. */

import { plural, slotCount } from './format.js';

/** @typedef {{level: 'bad' | 'warn', text: string, advice: string}} Finding */

const SLOTS = 16384;
const NEARLY_FULL = 0.9;

/** @param {import('./types.js').ClusterNode[]} nodes */
const named = (nodes) => (nodes.length > 4 ? `${nodes.slice(0, 3).map((node) => node.address).join(', ')} and ${nodes.length - 3} other nodes` : nodes.map((node) => node.address).join(', '));

/** @param {import('./types.js').Failure} failure */
const described = ({ kind, name }) => `${kind} ${name}`;

/**
 * Says which failures the sentinels expect the cluster to survive. Empty without sentinels.
 * @param {import('./types.js').Cluster} cluster
 */
export function survival(cluster) {
  const failures = cluster.survival ?? [];
  const kinds = ['node', 'sentinel', 'host', 'zone'].filter((kind) => failures.some((one) => one.kind === kind));
  const survived = kinds.filter((kind) => failures.every((one) => one.kind !== kind || !one.loses.length));
  const fatal = failures.filter((one) => one.loses.length).map(described);
  const more = fatal.length > 4 ? ` and ${fatal.length - 4} more` : '';
  return [
    survived.length ? `Survives the loss of any one ${survived.join(' or ')}.` : '',
    fatal.length ? `Would not survive the loss of ${fatal.slice(0, 4).join(', ')}${more}.` : '',
  ].join(' ').trim();
}

/**
 * @param {import('./types.js').Cluster} cluster
 * @param {(id: string) => string} shardName
 * @returns {Finding[]}
 */
export function findings(cluster, shardName) {
  /** @type {Finding[]} */
  const found = [];
  /** @param {Finding['level']} level @param {string} text @param {string} advice */
  const add = (level, text, advice) => found.push({ level, text, advice });

  for (const shard of cluster.shards.filter((one) => !one.serving)) {
    add('bad', `${shardName(shard.id)} is down.`, 'It is waiting for a promotable replica. Restart its nodes; “slotward cluster doctor” reports what blocks the failover.');
  }
  const owned = cluster.shards.reduce((sum, shard) => sum + slotCount(shard.slots), 0);
  if (cluster.mode === 'cluster' && owned < SLOTS) {
    add('bad', `${plural(SLOTS - owned, 'slot')} ${SLOTS - owned === 1 ? 'has' : 'have'} no owner.`, 'Their keys cannot be read or written. Assign the slots to a shard in the slot map.');
  }
  const silent = cluster.nodes.filter((node) => !node.reachable);
  if (silent.length) {
    add('warn', `${named(silent)} ${silent.length === 1 ? 'is' : 'are'} unreachable.`, 'Check the process and its log, then restart it. It resyncs automatically.');
  }
  for (const shard of cluster.shards.filter((one) => one.serving)) {
    const replicas = cluster.nodes.filter((node) => node.shard === shard.id && node.role === 'replica');
    const ready = replicas.some((node) => node.reachable && node.inSync !== false && node.link !== 'down');
    const fatal = cluster.survival?.find((one) => !one.has_all_nodes && one.loses.includes(shard.id));
    if (!ready && cluster.mode !== 'single' && !cluster.mastersOnly) {
      add('warn', `${shardName(shard.id)} has no replica ready for failover.`, 'If its master fails, the shard becomes unavailable. Start a replica, or wait until one has caught up.');
    } else if (fatal) {
      add('warn', `${shardName(shard.id)} would not survive the loss of ${described(fatal)}.`, '“slotward cluster doctor” says what it lacks.');
    }
  }
  const deaf = cluster.sentinels.filter((one) => !one.reachable);
  if (deaf.length) {
    add(deaf.length * 2 >= cluster.sentinels.length ? 'bad' : 'warn', `${plural(deaf.length, 'sentinel')} of ${cluster.sentinels.length} ${deaf.length === 1 ? 'is' : 'are'} unreachable.`, 'Failover requires a majority of sentinels. Restart those that are down.');
  }
  const full = cluster.nodes.filter((node) => node.maxmemory && node.tierStatus !== 'ok' && (node.memory ?? 0) > node.maxmemory * NEARLY_FULL);
  if (full.length) {
    add('warn', `${named(full)} ${full.length === 1 ? 'has' : 'have'} nearly reached maxmemory.`, 'At the limit, writes are rejected or keys are evicted. Raise maxmemory, or move slots to another shard.');
  }
  const stalled = cluster.nodes.filter((node) => node.tierStatus === 'stalled');
  if (stalled.length) {
    add('bad', `${named(stalled)} cannot write to the tier.`, 'Writes are rejected at maxmemory. Check the disk of tier-dir.');
  }
  const fullTiers = cluster.nodes.filter((node) => node.tierLimit && (node.tierBytes ?? 0) > node.tierLimit * NEARLY_FULL);
  if (fullTiers.length) {
    add('warn', `${named(fullTiers)} ${fullTiers.length === 1 ? 'has' : 'have'} nearly filled the tier.`, 'At the limit, writes are rejected or keys are evicted. Raise tier-size, or move slots to another shard.');
  }
  return found.toSorted((left, right) => Number(right.level === 'bad') - Number(left.level === 'bad'));
}
