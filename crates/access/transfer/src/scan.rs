//! Lists keys. A scan returns every key that exists throughout, or fails.

use std::collections::VecDeque;

use slotward_deployment::{Request, Shard};
use slotward_resp::Value;
use slotward_topology::{SlotRanges, cluster_nodes};
use slotward_types::{Slot, glob_match, slot_of};

use crate::router::{Router, checked, key_command};
use crate::{Error, migrating};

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
    /// be back with its owner by the end.
    seen_migrating: SlotRanges,
    /// Cleared by the first denial, since more would fill the ACL log.
    may_list_nodes: bool,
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

    /// The slots that a page from here may have read, given the cursor that it returned.
    fn slots_up_to(&self, next: &[u8]) -> Vec<Slot> {
        let first = if self.text == b"0" { 0 } else { slot_of(&self.text).get() };
        let last = if next == b"0" { Slot::COUNT - 1 } else { slot_of(next).get() };
        (first..=last).filter_map(|number| Slot::new(number.into()).ok()).collect()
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
    ByNode { masters: Vec<Shard>, epochs: Vec<Option<u64>>, index: usize },
}

impl Method {
    async fn by_node(router: &mut Router) -> Result<Method, Error> {
        let masters = router.topology().shards.clone();
        Ok(Method::ByNode { masters, epochs: epochs_of_masters(router).await?, index: 0 })
    }
}

impl Scan {
    fn new(selection: Selection, method: Method) -> Scan {
        Scan {
            selection,
            cursors: Cursor::whole(),
            method,
            seen_migrating: SlotRanges::new(),
            may_list_nodes: true,
            is_finished: false,
        }
    }

    pub(crate) async fn start(router: &mut Router, selection: Selection) -> Result<Scan, Error> {
        if router.topology().is_cluster && matches!(selection, Selection::Matching { .. }) {
            migrating::check_none(router).await?;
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
        std::mem::take(&mut self.seen_migrating)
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
            Method::Unchecked(slot) => *slot,
            Method::BySlot { again, .. } => again.last().copied(),
            Method::ByNode { .. } => None,
        };
        let slot_number = only_slot.map(|slot| slot.to_string());
        let mut options: Vec<&[u8]> = vec![b"COUNT", count.as_bytes()];
        options.extend(slot_number.iter().flat_map(|slot| [b"SLOT", slot.as_bytes()]));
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
        let cursor = &self.cursors[0];
        let (text, mut keys) = match &self.method {
            Method::BySlot { .. } | Method::Unchecked(_) => {
                let mut requests = vec![key_command("CLUSTERSCAN", &cursor.text, &options)];
                if self.may_list_nodes {
                    requests.push(Request::new(&cursor.text, &[b"CLUSTER", b"NODES"]));
                }
                let mut replies = router.read(&requests).await?;
                let page = page_of(replies.remove(0))?;
                self.may_list_nodes &= replies.iter().all(|nodes| nodes.error_code().is_none());
                match only_slot {
                    _ if self.may_list_nodes => {
                        self.seen_migrating.extend(&migrating::listed_in(&replies))
                    }
                    Some(slot) => migrating::check_by_probes(router, &[slot]).await?,
                    None => {
                        migrating::check_by_probes(router, &cursor.slots_up_to(&page.0)).await?
                    }
                }
                page
            }
            Method::ByNode { masters, index, .. } => {
                // A new connection may lead to another process, where the cursor means nothing.
                if !router.deployment.broken().is_empty() {
                    return Err(changed_error());
                }
                let words = [&[&b"SCAN"[..], &cursor.text], &options[..]].concat();
                page_of(router.call(&masters[*index].master, &words).await?)?
            }
        };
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
                    migrating::check_none(router).await?;
                    // A migration that has ended just before the check shows only now.
                    router.refresh().await?;
                    let before = std::mem::replace(masters, router.topology().shards.clone());
                    let mut doubtful = moved_slots(&before, masters);
                    doubtful.extend(&std::mem::take(&mut self.seen_migrating));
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
                    migrating::check_none(router).await?;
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
async fn epochs_of_masters(router: &mut Router) -> Result<Vec<Option<u64>>, Error> {
    if !router.topology().is_cluster {
        return Ok(Vec::new());
    }
    let epoch = |nodes: Value| {
        let lines = cluster_nodes::parse(checked(nodes)?.as_str().unwrap_or_default());
        Ok(lines.iter().find(|line| line.has_flag("myself")).map(|line| line.epoch))
    };
    router.broadcast(&[b"CLUSTER", b"NODES"]).await?.into_iter().map(epoch).collect()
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
