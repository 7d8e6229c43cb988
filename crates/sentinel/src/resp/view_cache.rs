//! Shares one view of the sentinel's state among its clients. After a failover they all ask at
//! once, and the control task must not spend its time on them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_topology::Viewpoint;
use tokio::sync::Mutex;

use super::translate;
use crate::control::{Control, SentinelView};

/// A view also has durations, and the Raft group's state, whose changes are not counted.
const AGE_MAX: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct ViewCache(Mutex<Option<Latest>>);

struct Latest {
    /// [`Control::changes`] before the view was requested, so that it has all of them.
    changes: u64,
    requested_at: Instant,
    view: SentinelView,
    translations: Vec<(Viewpoint, Arc<SentinelView>)>,
}

impl ViewCache {
    /// A view with this client's addresses, and with every change that it may have heard of.
    /// `None` during shutdown.
    pub(super) async fn get(
        &self,
        control: &Control,
        client: &Viewpoint,
    ) -> Option<Arc<SentinelView>> {
        let (changes, now) = (control.changes(), Instant::now());
        // Clients that arrive while one waits for the control task share the next view.
        let mut latest = self.0.lock().await;
        latest.take_if(|it| it.changes < changes || it.requested_at + AGE_MAX < now);
        let Latest { view, translations, .. } = match &mut *latest {
            Some(latest) => latest,
            None => {
                let (changes, requested_at) = (control.changes(), Instant::now());
                let view = control.view().await?;
                latest.insert(Latest { changes, requested_at, view, translations: Vec::new() })
            }
        };
        if let Some((_, translated)) = translations.iter().find(|(known, _)| known == client) {
            return Some(Arc::clone(translated));
        }
        let translated = Arc::new(translate::view(view.clone(), client));
        translations.push((client.clone(), Arc::clone(&translated)));
        Some(translated)
    }
}
