//! Lists the keys to export. A scan returns every key that exists throughout, or fails.

use slotward_resp::{ErrorCode, Value, encode_command};
use slotward_topology::cluster_nodes;
use slotward_types::{Slot, glob_match, tag_of};

use crate::Error;
use crate::discovery::Master;
use crate::router::{Router, checked, key_command};

/// The keys to export.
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

pub(crate) struct Scan {
    selection: Selection,
    cursor: Vec<u8>,
    method: Method,
    is_finished: bool,
}

enum Method {
    /// `CLUSTERSCAN` follows slots through failovers and moves.
    BySlot,
    /// `SCAN` on each master requires an unchanged topology.
    ByNode { masters: Vec<Master>, index: usize },
}

impl Scan {
    pub(crate) async fn start(router: &mut Router, selection: Selection) -> Result<Scan, Error> {
        let mut method = Method::ByNode { masters: router.layout.masters.clone(), index: 0 };
        if router.layout.is_cluster && matches!(selection, Selection::Matching { .. }) {
            check_slots(router).await?;
            let reply = router.read(&[key_command("CLUSTERSCAN", b"0", &[])]).await?;
            if reply[0].as_array().is_some() {
                method = Method::BySlot;
            }
        }
        Ok(Scan { selection, cursor: b"0".to_vec(), method, is_finished: false })
    }

    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        matches!(&self.selection, Selection::Matching { pattern, .. } if glob_match(pattern, key))
    }

    /// Returns the next keys, or `None` at the end.
    pub(crate) async fn next(
        &mut self,
        router: &mut Router,
    ) -> Result<Option<Vec<Vec<u8>>>, Error> {
        if self.is_finished {
            return Ok(None);
        }
        let mut options: Vec<&[u8]> = vec![b"COUNT", b"1000"];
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
        let reply = checked(match &self.method {
            Method::BySlot => {
                router.read(&[key_command("CLUSTERSCAN", &self.cursor, &options)]).await?.remove(0)
            }
            Method::ByNode { masters, index } => {
                let words = [&[&b"SCAN"[..], &self.cursor], &options[..]].concat();
                router.call(&masters[*index].address, &words).await?
            }
        })?;
        let Some([Value::Bulk(cursor), Value::Array(keys)]) = reply.as_array() else {
            return Err(Error::Reply("unexpected reply to SCAN".to_owned()));
        };
        self.cursor.clone_from(cursor);
        if cursor == b"0" {
            self.on_cursor_end(router).await?;
        }
        Ok(Some(keys.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()))
    }

    async fn on_cursor_end(&mut self, router: &mut Router) -> Result<(), Error> {
        router.refresh().await?;
        self.is_finished = match &mut self.method {
            Method::BySlot => true,
            Method::ByNode { masters, .. }
                if *masters != router.layout.masters || router.disconnects > 0 =>
            {
                let why =
                    "a master or its slots changed, so the scan may have missed keys: try again";
                return Err(Error::Unavailable(why.to_owned()));
            }
            Method::ByNode { masters, index } => {
                *index += 1;
                *index == masters.len()
            }
        };
        if router.layout.is_cluster { check_slots(router).await } else { Ok(()) }
    }
}

/// Checks that each slot's keys are on exactly one master.
async fn check_slots(router: &mut Router) -> Result<(), Error> {
    (0..Slot::COUNT).try_for_each(|slot| router.master_of(slot).map(drop))?;
    let replies = router.broadcast(&[b"CLUSTER", b"NODES"]).await?;
    let mut lines = replies.iter().filter_map(Value::as_str).flat_map(cluster_nodes::parse);
    let mut migrating = lines.find_map(|line| line.migrating.first().copied());
    if migrating.is_none() && replies.iter().any(|reply| reply.error_code().is_some()) {
        migrating = probe_migrating(router).await?;
    }
    match migrating {
        Some(slot) => Err(Error::Unavailable(format!(
            "slot {slot} is being moved key by key, so a scan may miss keys: finish the move first"
        ))),
        None => Ok(()),
    }
}

/// Finds a migrating slot for a user who may not read the topology: only in such a slot does a
/// missing key get `ASK`.
async fn probe_migrating(router: &mut Router) -> Result<Option<u16>, Error> {
    let key_in = |slot| format!("{{{}}}:slotward-export-probe", tag_of(slot));
    for Master { address, slots } in router.layout.masters.clone() {
        let numbers = slots.iter().flat_map(|(first, last)| *first..=*last);
        let slots: Vec<Slot> = numbers.filter_map(|slot| Slot::new(slot.into()).ok()).collect();
        let Some(first) = slots.first() else { continue };
        // A user who is limited to some keys would fill the ACL log with denials.
        let trial = router.call(&address, &[b"TYPE", key_in(*first).as_bytes()]).await?;
        if trial.error_code() == Some(ErrorCode::NoPerm) {
            return Ok(None);
        }
        let mut commands = Vec::new();
        for slot in &slots {
            encode_command(&mut commands, [&b"TYPE"[..], key_in(*slot).as_bytes()]);
        }
        let replies = router.exchange(&address, &commands, slots.len()).await?;
        let is_ask = |reply: &Value| reply.error_code() == Some(ErrorCode::Ask);
        if let Some(index) = replies.iter().position(is_ask) {
            return Ok(Some(slots[index].get()));
        }
    }
    Ok(None)
}
