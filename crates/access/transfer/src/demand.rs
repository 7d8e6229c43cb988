//! Adds up the memory that an import needs on each master.

use std::collections::BTreeMap;

use slotward_types::slot_of;

use crate::Error;
use crate::router::{Router, key_command};

/// Existing keys are looked up in pipelines of this length.
const LOOKUP_KEYS: usize = 1000;

/// The growth of each master, by its address.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// Keys and sizes that are not in `growth` yet.
    keys: Vec<(Vec<u8>, u64)>,
    growth: BTreeMap<String, u64>,
}

impl Demand {
    /// Counts a key. One that exists needs no memory, or only the difference if it is replaced.
    pub(crate) async fn add(
        &mut self,
        router: &mut Router,
        (key, bytes): (Vec<u8>, u64),
        replace: bool,
    ) -> Result<(), Error> {
        self.keys.push((key, bytes));
        if self.keys.len() < LOOKUP_KEYS { Ok(()) } else { self.look_up(router, replace).await }
    }

    async fn look_up(&mut self, router: &mut Router, replace: bool) -> Result<(), Error> {
        let keys = std::mem::take(&mut self.keys);
        let requests: Vec<_> =
            keys.iter().map(|(key, _)| key_command("MEMORY USAGE", key, &[])).collect();
        for ((key, bytes), reply) in keys.into_iter().zip(router.run(&requests).await?) {
            let growth = match reply.as_integer() {
                Some(old) if replace => bytes.saturating_sub(old.unsigned_abs()),
                Some(_) => 0,
                // Also if the user may not ask.
                None => bytes,
            };
            let master = router.master_of(slot_of(&key))?;
            *self.growth.entry(master.to_owned()).or_default() += growth;
        }
        Ok(())
    }

    /// Fails unless every master has room.
    pub(crate) async fn check(mut self, router: &mut Router, replace: bool) -> Result<(), Error> {
        self.look_up(router, replace).await?;
        for (address, bytes) in self.growth {
            router.memory(&address).await?.check(bytes)?;
        }
        Ok(())
    }
}
