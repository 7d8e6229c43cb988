//! Reads a bulk reply in chunks, so that its size does not matter.

use std::io;

use slotward_tls::Wire;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::timeout;

use crate::fault::ApiError;
use crate::link::REPLY_TIMEOUT;
use crate::user_client::UserClient;

const CHUNK_BYTES: u64 = 1 << 20;

pub(crate) struct BulkReader {
    input: BufReader<Wire>,
    pub(crate) remaining_bytes: u64,
}

impl BulkReader {
    /// Sends a command, whose first argument is its key, on a connection that is closed afterwards.
    pub(crate) async fn open(client: &UserClient, words: &[&[u8]]) -> Result<BulkReader, ApiError> {
        let mut link = client.link_to_key(words[1]).await?;
        link.prepare().await?;
        link.link.send(words).await?;
        let mut input = BufReader::new(link.link.into_parts().0);
        let mut header = Vec::new();
        let read =
            timeout(REPLY_TIMEOUT, (&mut input).take(CHUNK_BYTES).read_until(b'\n', &mut header))
                .await;
        read.map_err(io::Error::from)??;
        let header = String::from_utf8_lossy(header.trim_ascii_end());
        if let Some(error) = header.strip_prefix('-') {
            return Err(ApiError::from_reply(error.to_owned()));
        }
        match header.strip_prefix('$').and_then(|digits| digits.parse().ok()) {
            Some(remaining_bytes) => Ok(BulkReader { input, remaining_bytes }),
            None => Err(ApiError::NotFound("the value no longer exists".to_owned())),
        }
    }

    /// Returns up to 1 MiB, or nothing at the end.
    pub(crate) async fn next_chunk(&mut self) -> io::Result<Vec<u8>> {
        let mut chunk = vec![0; self.remaining_bytes.min(CHUNK_BYTES) as usize];
        timeout(REPLY_TIMEOUT, self.input.read_exact(&mut chunk)).await??;
        self.remaining_bytes -= chunk.len() as u64;
        Ok(chunk)
    }
}
