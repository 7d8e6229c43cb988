//! A worker's links, by owner and options.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;

use slotward_types::NodeId;

use super::connect::LinkOptions;
use super::link::Link;
use crate::worker::Worker;

/// Who uses a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sharing {
    /// One client at a time.
    Exclusive,
    /// All clients whose windows only read. A write may wait for a disk or a replica, and so would
    /// every read behind it.
    Readers,
    /// All other clients.
    Writers,
}

type Key = (NodeId, Rc<LinkOptions>, Sharing);

/// The shared links, and the exclusive links that are not in use.
#[derive(Default)]
pub(crate) struct LinkPool(RefCell<BTreeMap<Key, Vec<Rc<Link>>>>);

impl LinkPool {
    fn remove_closed(&self, key: &Key) {
        let mut pool = self.0.borrow_mut();
        if let Some(links) = pool.get_mut(key) {
            links.retain(|link| link.is_open());
            if links.is_empty() {
                pool.remove(key);
            }
        }
    }
}

/// The use of a link. On drop, an exclusive link returns to the pool, or is closed if a reply is
/// outstanding.
pub(super) struct LinkLease {
    link: Rc<Link>,
    /// Set for an exclusive link.
    worker: Option<Rc<Worker>>,
}

impl LinkLease {
    /// Returns at once. A new link buffers its requests while it connects.
    pub(super) fn acquire(
        worker: &Rc<Worker>,
        owner: NodeId,
        options: &Rc<LinkOptions>,
        sharing: Sharing,
    ) -> LinkLease {
        let is_shared = sharing != Sharing::Exclusive;
        let key = || (owner, options.clone(), sharing);
        let mut pool = worker.proxy_links.0.borrow_mut();
        let links = pool.entry(key()).or_default();
        let link = links.pop().unwrap_or_else(|| {
            let link = Rc::new(Link::new(owner, options.clone(), is_shared));
            let worker = worker.clone();
            let task_link = link.clone();
            let key = key();
            slotward_tasks::spawn_local(async move {
                task_link.run(&worker).await;
                worker.proxy_links.remove_closed(&key);
            });
            link
        });
        if is_shared {
            links.push(link.clone());
        }
        link.is_leased.set(!is_shared);
        LinkLease { link, worker: (!is_shared).then(|| worker.clone()) }
    }
}

impl Deref for LinkLease {
    type Target = Link;

    fn deref(&self) -> &Link {
        &self.link
    }
}

impl Drop for LinkLease {
    fn drop(&mut self) {
        let (link, Some(worker)) = (&self.link, &self.worker) else { return };
        link.is_leased.set(false);
        if link.is_open() && link.is_idle() {
            let key = (link.owner, link.options.clone(), Sharing::Exclusive);
            worker.proxy_links.0.borrow_mut().entry(key).or_default().push(link.clone());
        } else {
            link.half_close();
        }
    }
}
