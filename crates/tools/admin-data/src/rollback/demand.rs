//! The memory that a replay needs on each master, so that one which does not fit is refused.

use std::collections::BTreeMap;

use anyhow::anyhow;
use slotward_admin_client::client::ClientError;
use slotward_transfer::NodeMemory;

use super::router::{Request, Router};

/// Existing keys are looked up in pipelines of this length.
const LOOKUP_KEYS: usize = 512;

pub(super) struct Demand {
    router: Router,
    /// By address. Only masters with a `maxmemory` are listed.
    masters: BTreeMap<String, Master>,
    /// Requests that ask whether a key of database `db` exists, and the keys' sizes.
    lookups: Vec<Request>,
    sizes: Vec<u64>,
    db: u16,
}

struct Master {
    memory: NodeMemory,
    growth: u64,
}

impl Demand {
    pub(super) fn new(router: Router) -> anyhow::Result<Demand> {
        let mut masters = BTreeMap::new();
        for address in router.masters() {
            match router.memory(&address) {
                Ok(memory) if memory.is_limited() => {
                    masters.insert(address, Master { memory, growth: 0 });
                }
                // The replay itself waits for a master that is failing over.
                Ok(_) | Err(ClientError::ErrorReply(..) | ClientError::Unreachable(..)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Demand { router, masters, lookups: Vec::new(), sizes: Vec::new(), db: 0 })
    }

    /// Whether any master has a limit.
    pub(super) fn is_limited(&self) -> bool {
        !self.masters.is_empty()
    }

    /// Counts bytes for the master that runs this request.
    pub(super) fn add(&mut self, request: &Request, bytes: u64) {
        if let Some(master) = self.masters.get_mut(self.router.master_of(request)) {
            master.growth += bytes;
        }
    }

    /// Counts a key unless it exists: it is then kept, or replaced by an older value of its own.
    pub(super) fn add_key(&mut self, db: u16, key: &[u8], bytes: u64) -> anyhow::Result<()> {
        if db != self.db || self.lookups.len() >= LOOKUP_KEYS {
            self.look_up()?;
            self.db = db;
        }
        self.lookups.push(Request::new(&[(db, vec![&b"EXISTS"[..], key])]));
        self.sizes.push(bytes);
        Ok(())
    }

    fn look_up(&mut self) -> anyhow::Result<()> {
        let lookups = std::mem::take(&mut self.lookups);
        let replies = self.router.call_all(&lookups)?;
        for ((request, bytes), reply) in
            lookups.iter().zip(std::mem::take(&mut self.sizes)).zip(replies)
        {
            if !reply.is_ok_and(|count| count.as_integer() == Some(1)) {
                self.add(request, bytes);
            }
        }
        Ok(())
    }

    /// Fails unless every master has room.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        self.look_up()?;
        let mut masters = self.masters.values();
        masters.try_for_each(|master| master.memory.check(master.growth)).map_err(|no_room| {
            anyhow!("nothing was sent: {no_room}: raise it, or use --allow-eviction")
        })
    }

    /// The number of keys that the masters have evicted since this was created.
    pub(super) fn evicted_keys(&self) -> u64 {
        let evicted = self.masters.iter().filter_map(|(address, master)| {
            let now = self.router.memory(address).ok()?.evicted_keys();
            now.checked_sub(master.memory.evicted_keys())
        });
        evicted.sum()
    }
}
