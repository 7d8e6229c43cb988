//! Finds out whether a client that has closed its end still receives a reply. One that has only shut
//! down its writes does, and the two look the same until something is sent.

use std::rc::Rc;
use std::time::Duration;

use slotward_runtime::stream::Stream;
use tokio::time::{sleep, timeout};

use crate::connection::Conn;
use crate::output::{output_buffer, writing};
use crate::worker::Worker;

/// A client whose machine neither acknowledges nor resets for this long counts as gone.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Writes the reply. Returns whether the client's machine has accepted all of it.
pub(super) async fn deliver(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
    reply: &[u8],
) -> bool {
    let delivery = async {
        let mut scratch = worker.take_scratch();
        scratch.reply.raw(reply);
        writing::finish_batch(worker, stream, conn, scratch).await.ok()?;
        output_buffer::drain(worker, stream, conn).await.ok()?;
        loop {
            // Read first: a reset also empties the queue.
            let unsent_bytes = conn.caller.client.unsent_bytes();
            if conn.caller.client.is_broken() {
                return None;
            }
            if unsent_bytes == 0 {
                return Some(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(ACKNOWLEDGEMENT_TIMEOUT, delivery).await == Ok(Some(()))
}
