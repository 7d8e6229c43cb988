/** The view registry: titles, icons and module loaders. */

/** @typedef {import('../app.js').View} View */
/** @typedef {{title: string, sign: Parameters<typeof import('../parts/signs.js').sign>[0], load: () => Promise<View>, silent?: boolean}} Entry */

export const HOME = 'topology';

/** @type {Record<string, Entry>} */
export const views = {
  topology: { title: 'Topology', sign: 'topology', load: async () => new (await import('./topology.js')).Topology() },
  live: { title: 'Live', sign: 'live', load: async () => new (await import('./live.js')).Live() },
  timeline: { title: 'Timeline', sign: 'timeline', load: async () => new (await import('./timeline.js')).Timeline() },
  slots: { title: 'Slots', sign: 'slots', load: async () => new (await import('./slots.js')).Slots() },
  regions: { title: 'Regions', sign: 'regions', load: async () => new (await import('./regions.js')).Regions() },
  keys: { title: 'Keys', sign: 'keys', silent: true, load: async () => new (await import('./keys.js')).Keys() },
  search: { title: 'Search', sign: 'search', load: async () => new (await import('./search.js')).Search() },
  commands: { title: 'Command line', sign: 'commands', load: async () => new (await import('./commands.js')).Commands() },
  messages: { title: 'Publish & subscribe', sign: 'messages', load: async () => new (await import('./messages.js')).Messages() },
  memory: { title: 'Memory', sign: 'memory', load: async () => new (await import('./memory.js')).Memory() },
  largest: { title: 'Largest keys', sign: 'largest', load: async () => new (await import('./largest.js')).LargestKeys() },
  latency: { title: 'Latency', sign: 'latency', load: async () => new (await import('./latency.js')).Latency() },
  hot: { title: 'Hot keys', sign: 'hot', load: async () => new (await import('./hot.js')).HotKeys() },
  slow: { title: 'Slow log', sign: 'slow', load: async () => new (await import('./slow.js')).Slow() },
  profiler: { title: 'Profiler', sign: 'profiler', load: async () => new (await import('./profiler.js')).Profiler() },
  clients: { title: 'Clients', sign: 'clients', load: async () => new (await import('./clients.js')).Clients() },
  users: { title: 'Users', sign: 'users', load: async () => new (await import('./users.js')).Users() },
  settings: { title: 'Settings', sign: 'settings', load: async () => new (await import('./settings.js')).Settings() },
  node: { title: 'Node', sign: 'topology', load: async () => new (await import('./node.js')).NodeView() },
};

export const groups = [
  { name: 'Cluster', members: ['topology', 'live', 'timeline', 'slots', 'regions'] },
  { name: 'Data', members: ['keys', 'search', 'commands', 'messages'] },
  { name: 'Diagnostics', members: ['memory', 'largest', 'hot', 'latency', 'slow', 'profiler', 'clients'] },
  { name: 'Administration', members: ['users', 'settings'] },
];
