/**
 * Response types of the back end (crates/access/console/src/api).
 *
 * @typedef {string | {base64: string}} Bytes  A string if the bytes are valid UTF-8.
 * @typedef {{user: string?, readOnly: boolean, loginNeeded: boolean, version: string, product: string}} Session
 *
 * @typedef {object} ClusterNode
 * @property {string} id
 * @property {string} address
 * @property {string?} [shard]
 * @property {'master' | 'replica'} role
 * @property {string?} [link]
 * @property {number?} [lagBytes]
 * @property {number?} [leaseLeftMs]
 * @property {boolean?} [loading]
 * @property {boolean?} [inSync]
 * @property {boolean} reachable
 * @property {number?} [memory]
 * @property {number?} [maxmemory]
 * @property {string?} [tierStatus]
 * @property {number?} [tierBytes]
 * @property {number?} [tierLimit]
 * @property {number?} [keys]
 * @property {number?} [opsPerSecond]
 * @property {number?} [clients]
 * @property {string?} [version]
 * @property {number?} [uptimeS]
 * @property {string} [error]  Why the node returned no statistics.
 *
 * @typedef {{epoch: number, from?: string?, to: string, lost_bytes?: number?, exact?: boolean}} Takeover  A recent master change, without a timestamp.
 * @typedef {{id: string, epoch?: number?, master?: string?, slots: [number, number][], serving: boolean, takeovers?: Takeover[]}} Shard
 * @typedef {{id: string, address: string, leader?: boolean, reachable: boolean}} Sentinel
 *
 * @typedef {object} Move
 * @property {string | number} id
 * @property {string} from
 * @property {string} to
 * @property {string | number | [number, number][]} slots
 * @property {number?} [keysDone]
 * @property {number?} [keysTotal]
 * @property {string} state
 * @property {number?} [startedMs]
 *
 * @typedef {{kind: 'node' | 'sentinel' | 'host' | 'zone', name: string, loses: string[], has_all_nodes: boolean}} Failure
 *
 * @typedef {object} Cluster
 * @property {'cluster' | 'group' | 'single'} mode
 * @property {string?} [name]
 * @property {string} state
 * @property {number | string | null} [version]
 * @property {boolean} [mastersOnly]  The user may not list the replicas.
 * @property {ClusterNode[]} nodes
 * @property {Shard[]} shards
 * @property {Sentinel[]} sentinels
 * @property {Failure[]} [survival]  What the loss of each member, host and zone would cost.
 * @property {Move[]} moves
 *
 * @typedef {{calls: number, usec: number, p50?: number?, p99?: number?}} CommandLoad
 *
 * @typedef {object} NodeLoad  One node's metrics for the last second.
 * @property {number} ops
 * @property {number} hits
 * @property {number} misses
 * @property {number} memory
 * @property {number} clients
 * @property {number} inBytes
 * @property {number} outBytes
 * @property {number} [rss]
 * @property {number} [evicted]
 * @property {number} [expired]
 * @property {number?} [lagBytes]
 * @property {number} [cpu]
 * @property {number} [p50]  In microseconds.
 * @property {number} [p99]
 * @property {Record<string, CommandLoad>} commands
 *
 * @typedef {{atMs: number, nodes: Record<string, NodeLoad>}} Sample
 *
 * @typedef {{name: Bytes, type?: string, ttlMs?: number?, bytes?: number?, slot?: number}} KeyRow
 * @typedef {{cursor: string?, keys: KeyRow[], total: number, scanned?: number}} KeyPage
 *
 * @typedef {object} Value
 * @property {string} type
 * @property {string} [encoding]
 * @property {number?} ttlMs
 * @property {number?} [bytes]
 * @property {number?} [length]
 * @property {string?} [cursor]
 * @property {any} value
 * @property {any[]} [items]  The elements, if `value` is a summary.
 * @property {string} [digest]  Identifies the contents of a string or JSON document.
 * @property {any} [groups]
 *
 * @typedef {object} HistoryEvent
 * @property {number} atMs
 * @property {string} kind
 * @property {string} text
 * @property {string?} [shard]
 * @property {string?} [node]
 * @property {number?} [epoch]
 * @property {number?} [lostBytes]  A lower bound for `promoted`; exact for `lost`.
 * @property {number?} [forMs]  Duration of the condition before it was detected.
 * @property {string?} [by]
 *
 * @typedef {{summary?: string, syntax?: string, group?: string, writes?: boolean}} CommandHelp
 * @typedef {{writes: boolean, dangerous: boolean, keys?: Bytes[], what: string}} Explanation
 */
export {};
