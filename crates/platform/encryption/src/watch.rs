//! Notices a key file with which the process could not start again, while the keys in memory can
//! still repair that.

use std::sync::Arc;
use std::time::Duration;

use crate::keys::KeySet;
use crate::store::KeyStore;

const INTERVAL: Duration = Duration::from_secs(1);

impl KeyStore {
    /// Starts to watch the key file, if the keys come from one. Later calls do nothing.
    pub fn watch_key_file(self: &Arc<Self>) {
        if self.keys().path().is_none() {
            return;
        }
        self.watcher.get_or_init(|| {
            let store = Arc::clone(self);
            // A thread of its own, because the file may be on a mount that hangs.
            let thread = std::thread::Builder::new().name("key-file".into());
            if let Err(error) = thread.spawn(move || store.watch()) {
                tracing::warn!("cannot watch the encryption key file: {error}");
            }
        });
    }

    fn watch(&self) {
        let mut reported = None;
        loop {
            std::thread::sleep(INTERVAL);
            let keys = self.keys();
            if let Some(path) = keys.path() {
                self.record_key_file(&keys, KeySet::load_regular(path));
            }
            let problem = self.key_file_problem();
            match &problem {
                _ if problem == reported => {}
                Some(problem) => tracing::error!(
                    "{problem}. This process could not start again: restore the key file, or put a \
                     new key in it and run `slotward cluster rekey`"
                ),
                None => tracing::info!("the encryption key file opens all files again"),
            }
            reported = problem;
        }
    }
}
