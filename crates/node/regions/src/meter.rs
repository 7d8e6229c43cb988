//! Reports the progress of a copy to another region.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use slotward_engine::Node;
use slotward_engine::state::copies::{CopyKind, CopySample};
use slotward_runtime::clock;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The counters of a copy that is being sent.
#[derive(Default)]
pub(super) struct Meter {
    sent_bytes: Cell<u64>,
    left_bytes: Cell<u64>,
}

impl Meter {
    pub(super) fn on_sent(&self, bytes: usize) {
        self.sent_bytes.update(|sent| sent + bytes as u64);
        self.left_bytes.update(|left| left.saturating_sub(bytes as u64));
    }

    /// Sets the estimate of what is yet to be sent.
    pub(super) fn set_left(&self, bytes: u64) {
        self.left_bytes.set(bytes);
    }

    /// Lists the copy while `sending` runs. `waiting_bytes` returns the changes that will follow it.
    pub(super) async fn report<T>(
        &self,
        node: &Node,
        region: &str,
        waiting_bytes: impl Fn() -> u64,
        sending: impl Future<Output = T>,
    ) -> T {
        let progress = node.replication.copies.register(CopyKind::Region, region.to_owned());
        let sampling = async {
            loop {
                let waiting_bytes = waiting_bytes();
                let sample = CopySample {
                    sent_bytes: self.sent_bytes.get(),
                    snapshot_left_bytes: Some(self.left_bytes.get()),
                    written_bytes: waiting_bytes,
                    waiting_bytes,
                    ..CopySample::default()
                };
                progress.record(clock::boot_now(), sample);
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        };
        tokio::select! {
            result = sending => result,
            never = sampling => {
                let never: Infallible = never;
                match never {}
            }
        }
    }
}
