/** Shards, nodes and sentinels, with replication lag and failover controls. */

import { html, nothing } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { messageOf } from '../data/api.js';
import { shardIndex, shardName, state } from '../data/cluster.js';
import { duration, plural, short, size, slotCount, slotRanges } from '../data/format.js';
import { findings, survival } from '../data/health.js';
import { colourOf } from '../parts/colours.js';
import { move } from '../parts/move.js';
import { spark } from '../parts/spark.js';
import { bar, loading, problem, swatch } from '../parts/states.js';
import { moves } from './moves.js';

/** @typedef {import('../data/types.js').ClusterNode} ClusterNode */
/** @typedef {import('../data/types.js').Cluster} Cluster */
/** @typedef {import('../data/types.js').NodeLoad} NodeLoad */

export class Topology {
  render() {
    const { cluster } = state;
    if (!cluster) return state.problem ? problem(state.problem) : loading('the cluster');
    const denied = cluster.nodes.find((node) => node.reachable && node.error)?.error;
    const found = findings(cluster, shardName);
    return html`
      ${denied ? html`<p class="note">Node statistics are not available. ${messageOf(denied)}</p>` : figures(cluster)}
      ${cluster.mastersOnly ? html`<p class="note">Only masters are shown. Listing all nodes needs the permission +cluster|nodes.</p>` : nothing}
      ${found.length ? html`
        <ul class="findings" aria-label="Problems">
          ${found.map(({ level, text, advice }) => html`<li class=${`finding ${level}-finding`}><strong>${text}</strong> ${advice}</li>`)}
        </ul>` : nothing}
      ${survival(cluster) ? html`<p class="note">${survival(cluster)}</p>` : nothing}
      ${moves(cluster.moves)}
      <section class="card">
        <table class="nodes">
          <thead>
            <tr>
              <th scope="col">Node</th>
              <th scope="col">State</th>
              <th scope="col" class="spare">Memory</th>
              <th scope="col" class="number spare">Keys</th>
              <th scope="col" class="number spare">Ops/s</th>
              <th scope="col" class="number spare">Clients</th>
              <th scope="col" class="number spare">Uptime</th>
              <th scope="col"><span class="unseen">Actions</span></th>
            </tr>
          </thead>
          ${groupsOf(cluster).map(({ shard, nodes }) => html`
            <tbody>
              ${shard ? shardRow(cluster, shard) : html`<tr class="shard"><th scope="rowgroup" colspan="8">Unassigned nodes</th></tr>`}
              ${nodes.map((node) => nodeRow(cluster, node))}
            </tbody>`)}
        </table>
      </section>
      ${sentinels(cluster)}`;
  }
}

/** @param {Cluster} cluster */
function groupsOf({ shards, nodes }) {
  /** @type {{shard: import('../data/types.js').Shard | null, nodes: ClusterNode[]}[]} */
  const groups = shards.map((shard) => ({
    shard,
    nodes: nodes.filter((node) => node.shard === shard.id).toSorted((left, right) => left.role.localeCompare(right.role)),
  }));
  const known = new Set(shards.map((shard) => shard.id));
  const others = nodes.filter((node) => !node.shard || !known.has(node.shard));
  return others.length ? [...groups, { shard: null, nodes: others }] : groups;
}

/** @param {Cluster} cluster */
function figures(cluster) {
  const masters = cluster.nodes.filter((node) => node.role === 'master');
  /** @param {(load: NodeLoad) => number} value @param {ClusterNode[]} [of] */
  const course = (value, of = cluster.nodes) => state.samples.slice(-90).map((sample) =>
    of.reduce((sum, node) => sum + (sample.nodes[node.id] ? value(sample.nodes[node.id]) : 0), 0));
  /** @param {ClusterNode[]} nodes @param {'keys' | 'memory' | 'tierBytes' | 'tierLimit' | 'clients' | 'opsPerSecond'} name */
  const sum = (nodes, name) => nodes.reduce((all, node) => all + (node[name] ?? 0), 0);
  const ops = course((load) => load.ops);
  const limit = cluster.nodes.reduce((all, node) => all + (node.maxmemory ?? 0), 0);
  return html`
    <dl class="figures">
      <div><dt>Operations per second</dt><dd><b>${short(ops.at(-1) ?? sum(cluster.nodes, 'opsPerSecond'))}</b>${spark(ops)}</dd></div>
      <div><dt>Keys</dt><dd><b>${short(sum(masters, 'keys'))}</b><small>in ${plural(Math.max(1, cluster.shards.length), 'shard')}</small></dd></div>
      <div><dt>Memory</dt><dd><b>${size(sum(cluster.nodes, 'memory'))}</b>${limit ? html`<small>of ${size(limit)}</small>` : spark(course((load) => load.memory))}</dd></div>
      ${sum(cluster.nodes, 'tierLimit') ? html`
        <div><dt>On SSD</dt><dd><b>${size(sum(cluster.nodes, 'tierBytes'))}</b><small>of ${size(sum(cluster.nodes, 'tierLimit'))}</small></dd></div>` : nothing}
      <div><dt>Clients</dt><dd><b>${short(sum(cluster.nodes, 'clients'))}</b><small>on ${plural(cluster.nodes.length, 'node')}</small></dd></div>
    </dl>`;
}

/** @param {Cluster} cluster @param {import('../data/types.js').Shard} shard */
function shardRow(cluster, shard) {
  const owned = slotCount(shard.slots);
  return html`
    <tr class="shard">
      <th scope="rowgroup" colspan="8">
        <span class="shard-line">
          ${cluster.mode === 'cluster' ? swatch(colourOf(shardIndex(shard.id))) : nothing}
          <span>${shardName(shard.id)}</span>
          ${shard.serving ? nothing : html`<span class="tag bad-tag">down</span>`}
          ${cluster.mode === 'cluster' ? html`
            <a class="plain" href=${link('slots')} title=${slotRanges(shard.slots)}>${owned ? plural(owned, 'slot') : 'no slots'}</a>` : nothing}
          ${shard.epoch ? html`<span class="muted" title="Increases with each master change">epoch ${shard.epoch}</span>` : nothing}
        </span>
      </th>
    </tr>`;
}

/** @param {Cluster} cluster @param {ClusterNode} node */
function nodeRow(cluster, node) {
  const load = state.samples.at(-1)?.nodes[node.id];
  const memory = load?.memory ?? node.memory;
  return html`
    <tr class=${node.reachable ? '' : 'silent'}>
      <th scope="row">
        <a class="mono" href=${link('node', { id: node.id })}>${node.address}</a>
        <span class=${node.role === 'master' ? 'role master-role' : 'role'}>${node.role}</span>
      </th>
      <td>${stateOf(node)}<small class="narrow">${size(memory)} · ${short(load?.ops ?? node.opsPerSecond)}/s</small></td>
      <td class="spare"><span class="measure">${node.maxmemory ? bar((memory ?? 0) / node.maxmemory) : nothing}<span>${size(memory)}</span></span></td>
      <td class="number spare">${short(node.keys)}</td>
      <td class="number spare">${short(load?.ops ?? node.opsPerSecond)}</td>
      <td class="number spare">${short(node.clients)}</td>
      <td class="number spare">${duration(node.uptimeS == null ? null : node.uptimeS * 1000)}</td>
      <td class="actions">${node.role === 'replica' && node.reachable && cluster.mode !== 'single' ? takeOver(cluster, node) : nothing}</td>
    </tr>`;
}

/** @param {ClusterNode} node */
function stateOf(node) {
  if (!node.reachable) return html`<span class="dot bad-dot">unreachable</span>`;
  if (node.loading) return html`<span class="dot warn-dot">loading</span>`;
  if (node.role === 'master') {
    if (node.leaseLeftMs == null) return html`<span class="dot good-dot">serving</span>`;
    return node.leaseLeftMs > 0
      ? html`<span class="dot good-dot" title="Time left on the lease, which is renewed continuously">serving <span class="muted spare">· lease ${duration(Math.round(node.leaseLeftMs / 100) * 100)}</span></span>`
      : html`<span class="dot bad-dot">lease expired</span>`;
  }
  if (node.link === 'down') return html`<span class="dot bad-dot">master link down</span>`;
  const behind = node.lagBytes ? `${size(node.lagBytes)} behind` : 'up to date';
  return node.inSync === false
    ? html`<span class="dot warn-dot">catching up · ${behind}</span>`
    : html`<span class="dot good-dot">${behind}</span>`;
}

/** @param {Cluster} cluster @param {ClusterNode} node */
function takeOver(cluster, node) {
  const master = cluster.nodes.find((one) => one.shard === node.shard && one.role === 'master');
  const force = !master?.reachable;
  return html`
    <button class="small" @click=${() => move({ failover: node.id, ...(force ? { force } : {}) }, {
      title: `Make ${node.address} the master`,
      action: force ? 'Fail over' : 'Hand over',
      danger: force,
      done: `${node.address} is taking over.`,
    })}>${force ? 'Fail over' : 'Make master'}</button>`;
}

/** @param {Cluster} cluster */
function sentinels({ sentinels: all }) {
  if (!all.length) return nothing;
  return html`
    <section class="sentinels">
      <h2>Sentinels</h2>
      <ul>
        ${all.map((one) => html`
          <li><span class=${`dot ${one.reachable ? 'good' : 'bad'}-dot`}><span class="mono">${one.address}</span></span>
            ${one.leader ? html`<span class="tag">leader</span>` : nothing}${one.reachable ? nothing : html`<span class="bad">unreachable</span>`}</li>`)}
      </ul>
    </section>`;
}
