//! Lists keys. A scan returns every key that exists throughout, or fails.

use std::collections::VecDeque;

use slotward_deployment::{Request, Shard, probe};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_topology::{SlotRanges, cluster_nodes};
use slotward_types::{Slot, glob_match, slot_of};

use crate::Error;
use crate::router::{Router, checked, key_command};

/// The keys that one call examines.
pub(crate) const COUNT: u64 = 1000;

/// The keys to list.
#[derive(Debug, Clone)]
pub enum Selection {
    /// All keys that pass the filters.
    Matching {
        /// A glob pattern.
        pattern: Vec<u8>,
        /// A name that `TYPE` returns.
        type_name: Option<String>,
    },
    /// One key.
    Key(Vec<u8>),
}

impl Selection {
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        matches!(self, Selection::Matching { pattern, .. } if glob_match(pattern, key))
    }

    pub(crate) fn selects_type(&self, name: &str) -> bool {
        match self {
            Selection::Matching { type_name: Some(wanted), .. } => {
                wanted.eq_ignore_ascii_case(name)
            }
            _ => true,
        }
    }
}

pub(crate) struct Scan {
    selection: Selection,
    /// They take turns, and each covers other slots.
    cursors: VecDeque<Cursor>,
    method: Method,
    /// The slots that were migrating key by key while `CLUSTERSCAN` read their master. Such a slot may
    /// be back with its owner by the end. `None` if the user may not ask.
    seen_migrating: Option<SlotRanges>,
    is_finished: bool,
}

struct Cursor {
    text: Vec<u8>,
    /// The first slot of another cursor.
    end: Option<Slot>,
}

impl Cursor {
    fn whole() -> VecDeque<Cursor> {
        [Cursor { text: b"0".to_vec(), end: None }].into()
    }

    /// A cursor for each master's share of the slots, so that all shards are read at once.
    async fn for_each_shard(router: &mut Router) -> Result<VecDeque<Cursor>, Error> {
        let share = usize::from(Slot::COUNT).div_ceil(router.masters().len().max(1));
        let mut cursors = Cursor::whole();
        for first in Slot::all().step_by(share).skip(1) {
            let number = first.to_string();
            let request = key_command("CLUSTERSCAN", b"0", &[b"SLOT", number.as_bytes()]);
            let (text, _) = page_of(router.read(&[request]).await?.remove(0))?;
            cursors.back_mut().expect("there is a first one").end = Some(first);
            cursors.push_back(Cursor { text, end: None });
        }
        Ok(cursors)
    }

    /// Whether a key or a `CLUSTERSCAN` cursor is this one's.
    fn covers(&self, name: &[u8]) -> bool {
        self.end.is_none_or(|end| slot_of(name) < end)
    }
}

/// The next cursor and the keys.
fn page_of(reply: Value) -> Result<(Vec<u8>, Vec<Vec<u8>>), Error> {
    let reply = checked(reply)?;
    let Some([Value::Bulk(cursor), Value::Array(keys)]) = reply.as_array() else {
        return Err(Error::Reply("unexpected reply to SCAN".to_owned()));
    };
    Ok((cursor.clone(), keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()))
}

enum Method {
    /// `CLUSTERSCAN` follows slots through failovers and moves, but misses keys that have migrated
    /// one by one. So the slots that have moved since `masters` was read are scanned `again`.
    BySlot { masters: Vec<Shard>, again: Vec<Slot> },
    /// The same for all slots or for one, and the caller looks out for migrating slots.
    Unchecked(Option<Slot>),
    /// `SCAN` on each master requires an unchanged topology. A slot that moves away and back shows
    /// only in the epochs.
    ByNode { masters: Vec<Shard>, epochs: Vec<Option<String>>, index: usize },
}

impl Method {
    async fn by_node(router: &mut Router) -> Result<Method, Error> {
        let masters = router.topology().shards.clone();
        Ok(Method::ByNode { masters, epochs: epochs_of_masters(router).await?, index: 0 })
    }
}

impl Scan {
    fn new(selection: Selection, method: Method) -> Scan {
        let seen_migrating = Some(SlotRanges::new());
        Scan { selection, cursors: Cursor::whole(), method, seen_migrating, is_finished: false }
    }

    pub(crate) async fn start(router: &mut Router, selection: Selection) -> Result<Scan, Error> {
        if router.topology().is_cluster && matches!(selection, Selection::Matching { .. }) {
            check_slots(router).await?;
            if has_cluster_scan(router).await? {
                let masters = router.topology().shards.clone();
                let scan = Scan::new(selection, Method::BySlot { masters, again: Vec::new() });
                return Ok(Scan { cursors: Cursor::for_each_shard(router).await?, ..scan });
            }
        }
        let method = match selection {
            Selection::Matching { .. } => Method::by_node(router).await?,
            Selection::Key(_) => Method::Unchecked(None),
        };
        Ok(Scan::new(selection, method))
    }

    /// Scans that together cover at least these slots. They miss keys that migrate one by one.
    pub(crate) async fn of_slots(
        router: &mut Router,
        selection: &Selection,
        slots: &SlotRanges,
    ) -> Result<VecDeque<Scan>, Error> {
        let scan = |method| Scan::new(selection.clone(), method);
        if !router.topology().is_cluster || !has_cluster_scan(router).await? {
            return Ok([scan(Method::by_node(router).await?)].into());
        }
        Ok(if *slots == SlotRanges::full() {
            [scan(Method::Unchecked(None))].into()
        } else {
            slots.slots().map(|slot| scan(Method::Unchecked(Some(slot)))).collect()
        })
    }

    /// The slots whose keys the scan may have missed, because they were migrating.
    pub(crate) fn take_seen_migrating(&mut self) -> SlotRanges {
        self.seen_migrating.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns the next keys, or `None` at the end.
    pub(crate) async fn next(
        &mut self,
        router: &mut Router,
    ) -> Result<Option<Vec<Vec<u8>>>, Error> {
        if self.is_finished {
            return Ok(None);
        }
        let count = COUNT.to_string();
        let only_slot = match &self.method {
            Method::Unchecked(slot) => slot.map(|slot| slot.to_string()),
            Method::BySlot { again, .. } => again.last().map(ToString::to_string),
            Method::ByNode { .. } => None,
        };
        let mut options: Vec<&[u8]> = vec![b"COUNT", count.as_bytes()];
        options.extend(only_slot.iter().flat_map(|slot| [b"SLOT", slot.as_bytes()]));
        match &self.selection {
            Selection::Key(key) => {
                self.is_finished = true;
                return Ok(Some(vec![key.clone()]));
            }
            Selection::Matching { pattern, type_name } => {
                if pattern != b"*" {
                    options.extend([&b"MATCH"[..], pattern]);
                }
                options.extend(type_name.iter().flat_map(|name| [b"TYPE", name.as_bytes()]));
            }
        }
        let cursor = &self.cursors[0].text;
        let (text, mut keys) = page_of(match &self.method {
            Method::BySlot { .. } | Method::Unchecked(_) => {
                let mut requests = vec![key_command("CLUSTERSCAN", cursor, &options)];
                let nodes: [&[u8]; 2] = [b"CLUSTER", b"NODES"];
                requests.extend(self.seen_migrating.as_ref().map(|_| Request::new(cursor, &nodes)));
                let mut replies = router.read(&requests).await?;
                match (&mut self.seen_migrating, replies.get(1)) {
                    (Some(seen), Some(nodes)) if nodes.error_code().is_none() => {
                        seen.extend(&migrating_in(std::slice::from_ref(nodes)));
                    }
                    // Asking again would fill the ACL log with denials.
                    _ => self.seen_migrating = None,
                }
                replies.swap_remove(0)
            }
            Method::ByNode { masters, index, .. } => {
                // A new connection may lead to another process, where the cursor means nothing.
                if !router.deployment.broken().is_empty() {
                    return Err(changed_error());
                }
                let words = [&[&b"SCAN"[..], cursor], &options[..]].concat();
                router.call(&masters[*index].master, &words).await?
            }
        })?;
        let cursor = self.cursors.pop_front().expect("it was just used");
        // A page may reach into the slots of the next cursor.
        keys.retain(|key| cursor.covers(key));
        if text != b"0" && cursor.covers(&text) {
            self.cursors.push_back(Cursor { text, ..cursor });
        } else if self.cursors.is_empty() {
            self.cursors = Cursor::whole();
            self.on_cursor_end(router).await?;
        }
        Ok(Some(keys))
    }

    async fn on_cursor_end(&mut self, router: &mut Router) -> Result<(), Error> {
        match &mut self.method {
            Method::Unchecked(_) => self.is_finished = true,
            Method::BySlot { masters, again } => {
                again.pop();
                if again.is_empty() {
                    router.refresh().await?;
                    check_slots(router).await?;
                    // A migration that has ended just before the check shows only now.
                    router.refresh().await?;
                    let before = std::mem::replace(masters, router.topology().shards.clone());
                    let mut doubtful = moved_slots(&before, masters);
                    doubtful.extend(
                        &self.seen_migrating.as_mut().map(std::mem::take).unwrap_or_default(),
                    );
                    *again = doubtful.slots().collect();
                    self.is_finished = again.is_empty();
                }
            }
            Method::ByNode { masters, epochs, index } => {
                router.refresh().await?;
                if *masters != router.topology().shards
                    || !router.deployment.broken().is_empty()
                    || *epochs != epochs_of_masters(router).await?
                {
                    return Err(changed_error());
                }
                *index += 1;
                self.is_finished = *index == masters.len();
                if router.topology().is_cluster {
                    check_slots(router).await?;
                }
            }
        }
        Ok(())
    }
}

fn changed_error() -> Error {
    let why = "a master or its slots changed, so the scan may have missed keys: try again";
    Error::Unavailable(why.to_owned())
}

/// Of two masters that pass a slot there and back, at least one takes a new epoch.
async fn epochs_of_masters(router: &mut Router) -> Result<Vec<Option<String>>, Error> {
    if !router.topology().is_cluster {
        return Ok(Vec::new());
    }
    let epoch = |info: &Value| Some(field(info.as_str()?, "cluster_my_epoch")?.to_owned());
    Ok(router.broadcast(&[b"CLUSTER", b"INFO"]).await?.iter().map(epoch).collect())
}

fn moved_slots(before: &[Shard], now: &[Shard]) -> SlotRanges {
    let mut moved = SlotRanges::full();
    for old in before {
        if let Some(new) = now.iter().find(|new| new.master == old.master) {
            moved.remove(&old.slot_ranges().intersection(&new.slot_ranges()));
        }
    }
    moved
}

async fn has_cluster_scan(router: &mut Router) -> Result<bool, Error> {
    let reply = router.read(&[key_command("CLUSTERSCAN", b"0", &[])]).await?;
    Ok(reply[0].as_array().is_some())
}

/// Checks that each slot's keys are on exactly one master.
async fn check_slots(router: &mut Router) -> Result<(), Error> {
    migrating_slots(router).await?.slots().next().map_or(Ok(()), |slot| Err(migrating_error(slot)))
}

pub(crate) fn migrating_error(slot: Slot) -> Error {
    Error::Unavailable(format!(
        "slot {slot} is being moved key by key, so a scan may miss keys: finish the move first"
    ))
}

/// The slots whose keys may be on two masters. Fails if a slot has none.
pub(crate) async fn migrating_slots(router: &mut Router) -> Result<SlotRanges, Error> {
    if !router.topology().is_cluster {
        return Ok(SlotRanges::new());
    }
    Slot::all().try_for_each(|slot| router.master_of(slot).map(drop))?;
    let replies = router.broadcast(&[b"CLUSTER", b"NODES"]).await?;
    if replies.iter().any(|reply| reply.error_code().is_some()) {
        return probe_migrating(router).await;
    }
    Ok(migrating_in(&replies))
}

/// The slots that these replies to `CLUSTER NODES` mark as migrating.
fn migrating_in(replies: &[Value]) -> SlotRanges {
    let lines = replies.iter().filter_map(Value::as_str).flat_map(cluster_nodes::parse);
    let numbers = lines.flat_map(|line| line.migrating);
    numbers.filter_map(|number| Slot::new(number.into()).ok()).collect()
}

/// Finds the migrating slots for a user who may not read the topology: only in such a slot does a
/// missing key get `ASK`.
async fn probe_migrating(router: &mut Router) -> Result<SlotRanges, Error> {
    let mut migrating = SlotRanges::new();
    let key_in = |slot| probe::key(slot, ":slotward-export-probe");
    for shard in router.topology().shards.clone() {
        let slots: Vec<Slot> = shard.slot_ranges().slots().collect();
        let address = shard.master;
        let Some(first) = slots.first() else { continue };
        // A user who is limited to some keys would fill the ACL log with denials.
        let trial = router.call(&address, &[b"TYPE", key_in(*first).as_bytes()]).await?;
        if trial.error_code() == Some(ErrorCode::NoPerm) {
            break;
        }
        let mut commands = Vec::new();
        for slot in &slots {
            encode_command(&mut commands, [&b"TYPE"[..], key_in(*slot).as_bytes()]);
        }
        let replies = router.exchange(&address, commands, slots.len()).await?;
        let is_ask = |reply: &Value| reply.error_code() == Some(ErrorCode::Ask);
        for (slot, _) in slots.iter().zip(&replies).filter(|(_, reply)| is_ask(reply)) {
            migrating.insert(*slot);
        }
    }
    Ok(migrating)
}
