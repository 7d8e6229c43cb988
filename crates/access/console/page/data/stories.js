/** Groups the events of a failover, from the first missed heartbeat to the new master's first write. */

/** @typedef {import('./types.js').HistoryEvent} HistoryEvent */

/**
 * @typedef {object} Story  A failover.
 * @property {'failover'} is
 * @property {string?} shard
 * @property {number} fromMs
 * @property {HistoryEvent[]} events  In chronological order.
 * @property {string?} master  The new master.
 * @property {string?} before  The previous master.
 * @property {number?} stoodMs  Duration of the write outage.
 * @property {number?} lostBytes
 * @property {boolean} exact  Whether `lostBytes` is exact rather than a lower bound.
 * @property {boolean} planned
 */

/** @typedef {{is: 'event', fromMs: number, event: HistoryEvent}} Single */

const PARTS = new Set(['silent', 'down', 'revoked', 'requested', 'promoted', 'serving', 'first-write', 'lost']);
/** Events further apart than this are treated as unrelated. */
const APART_MS = 60_000;

/**
 * Returns groups newest first. `events` is in order of occurrence, even if the timestamps disagree.
 *
 * @param {HistoryEvent[]} events
 * @param {(node: string) => string | null | undefined} shardOf
 * @returns {(Story | Single)[]}
 */
export function stories(events, shardOf) {
  /** @type {Map<string, HistoryEvent[]>} */
  const open = new Map();
  /** @type {(Story | Single)[]} */
  const found = [];
  /** @param {HistoryEvent[]} group */
  const end = (group) => {
    if (group.some((event) => event.kind === 'promoted')) found.push(storyOf(group));
    else for (const event of group) found.push({ is: 'event', fromMs: event.atMs, event });
  };
  for (const event of events) {
    const shard = event.shard ?? (event.node ? shardOf(event.node) : null);
    if (!shard || !PARTS.has(event.kind)) {
      found.push({ is: 'event', fromMs: event.atMs, event });
      continue;
    }
    const group = open.get(shard) ?? [];
    const last = group.at(-1);
    // The old master reports lost writes when it rejoins. That event belongs to the failover, however late it is.
    const later = last && event.atMs - last.atMs > APART_MS && event.kind !== 'lost';
    const next = group.some((one) => one.kind === 'promoted') && ['silent', 'down', 'requested', 'promoted'].includes(event.kind);
    if (later || next) {
      end(group);
      open.set(shard, [event]);
    } else open.set(shard, [...group, event]);
  }
  for (const group of open.values()) end(group);
  return found.toSorted((left, right) => right.fromMs - left.fromMs);
}

/** @param {HistoryEvent[]} events @returns {Story} */
function storyOf(events) {
  const promoted = events.find((event) => event.kind === 'promoted');
  const before = events.find((event) => ['silent', 'down', 'revoked', 'lost'].includes(event.kind) && event.node !== promoted?.node);
  const [first] = events;
  // The outage ends when writes are possible. The first one may come much later.
  const serves = events.find((event) => event.kind === 'serving');
  const lost = events.find((event) => event.kind === 'lost');
  const fromMs = first.atMs - (first.forMs ?? 0);
  return {
    is: 'failover',
    shard: events.find((event) => event.shard)?.shard ?? null,
    fromMs,
    events,
    master: promoted?.node ?? null,
    before: before?.node ?? null,
    stoodMs: serves ? serves.atMs - fromMs : null,
    lostBytes: (lost ?? promoted)?.lostBytes ?? null,
    exact: Boolean(lost),
    planned: events.some((event) => event.kind === 'requested'),
  };
}
