//! One connection per node, and the pipelines that are sent over them.

use std::collections::BTreeSet;
use std::time::Instant;

use slotward_resp::Value;

use crate::request::{Pipeline, Queued, encode, outcome};
use crate::{Connector, Deployment, Error, Refusal};

pub(crate) struct Connection<L> {
    link: L,
    /// The selected database, if known.
    db: Option<u32>,
    used_at: Instant,
}

/// Commands that wait for their replies.
struct Started<'a, L> {
    address: &'a str,
    connection: Connection<L>,
    commands: Vec<u8>,
}

impl<C: Connector> Deployment<C> {
    /// The connection to a node, for commands that are not routed. The caller must read every reply,
    /// or else [`Deployment::disconnect`].
    pub async fn link(&mut self, address: &str) -> Result<&mut C::Link, C::Error> {
        Ok(&mut self.connection(address).await?.link)
    }

    /// Like [`Deployment::link`], in this database. Waits for the reply to `SELECT`, so that nothing
    /// runs in the wrong one.
    pub async fn link_in(
        &mut self,
        address: &str,
        db: u32,
    ) -> Result<&mut C::Link, Error<C::Error>> {
        if self.connection(address).await?.db != Some(db) {
            let select = encode(&[b"SELECT", db.to_string().as_bytes()]);
            if let Value::Error(text) = outcome(self.exchange(address, select, 1).await?) {
                let refusal = Refusal { address: address.to_owned(), text };
                return Err(Error::Select { db, refusal });
            }
        }
        let connection = self.connection(address).await?;
        connection.db = Some(db);
        Ok(&mut connection.link)
    }

    /// Sends encoded commands to one node, and reads `count` replies.
    pub async fn exchange(
        &mut self,
        address: &str,
        commands: Vec<u8>,
        count: usize,
    ) -> Result<Vec<Value>, C::Error> {
        let started = self.start(address, commands).await?;
        self.finish(started, count).await
    }

    /// Whether a connection to this node is open.
    pub fn is_connected(&self, address: &str) -> bool {
        self.connections.contains_key(address)
    }

    /// Closes the connection to this node.
    pub fn disconnect(&mut self, address: &str) {
        self.connections.remove(address);
    }

    /// Closes all connections, except the one to this node.
    pub fn disconnect_others(&mut self, address: &str) {
        self.connections.retain(|known, _| known == address);
    }

    /// Gives up all connections, with their addresses. None has unread replies.
    pub fn take_links(&mut self) -> Vec<(String, C::Link)> {
        self.connections.drain().map(|(address, connection)| (address, connection.link)).collect()
    }

    /// The nodes to which a connection has broken. They may have restarted, and lost writes.
    pub fn broken(&self) -> &BTreeSet<String> {
        &self.broken
    }

    /// Empties [`Deployment::broken`].
    pub fn forget_broken(&mut self) {
        self.broken.clear();
    }

    /// Returns the replies of each pipeline, one per request. Without `db`, none is selected.
    pub(crate) async fn send(
        &mut self,
        db: Option<u32>,
        pipelines: &[Pipeline<'_>],
    ) -> Result<Vec<Vec<Value>>, Error<C::Error>> {
        self.ping_idle_masters().await?;
        let mut replies = vec![Vec::new(); pipelines.len()];
        let mut in_flight = Vec::new();
        for (index, pipeline) in pipelines.iter().enumerate() {
            let address = pipeline.address.as_str();
            if let Some(reply) = self.prepare(address, db).await? {
                replies[index] = vec![reply; pipeline.requests.len()];
            } else if pipeline.switches_db()
                || self.policy.awaits_preamble && pipeline.has_preamble()
            {
                for queued in &pipeline.requests {
                    replies[index].push(self.send_in_steps(address, db, queued).await?);
                }
            } else {
                let started = self.start(address, pipeline.encode()).await?;
                if self.policy.is_concurrent {
                    in_flight.push((index, started));
                } else {
                    let received = self.finish(started, pipeline.reply_count()).await?;
                    replies[index] = pipeline.outcomes(received);
                }
            }
        }
        for (index, started) in in_flight {
            let received = self.finish(started, pipelines[index].reply_count()).await?;
            replies[index] = pipelines[index].outcomes(received);
        }
        Ok(replies)
    }

    /// Sends a request only after the node has accepted its `ASKING` and `MULTI`.
    async fn send_in_steps(
        &mut self,
        address: &str,
        db: Option<u32>,
        queued: &Queued<'_>,
    ) -> Result<Value, Error<C::Error>> {
        if let Some(reply) = self.prepare(address, db).await? {
            return Ok(reply);
        }
        for command in queued.preamble() {
            let reply = outcome(self.exchange(address, encode(&[command]), 1).await?);
            if matches!(reply, Value::Error(_)) {
                return Ok(reply);
            }
        }
        let request = queued.request;
        if request.switches_db {
            self.connection(address).await?.db = None;
        }
        Ok(outcome(self.exchange(address, request.commands.clone(), request.command_count).await?))
    }

    /// Connects and selects the database. Returns the reply that stands in for a failure.
    async fn prepare(
        &mut self,
        address: &str,
        db: Option<u32>,
    ) -> Result<Option<Value>, Error<C::Error>> {
        let failure = match db {
            Some(db) => self.link_in(address, db).await.err(),
            None => self.link(address).await.err().map(Error::Connector),
        };
        let Some(error) = failure else { return Ok(None) };
        C::as_reply(&error).map(|text| Some(Value::Error(text))).ok_or(error)
    }

    /// Applies [`Policy::keepalive`](crate::Policy::keepalive), as sending requests does.
    ///
    /// # Errors
    /// If a connection has broken.
    pub async fn ping_idle_masters(&mut self) -> Result<(), C::Error> {
        let Some(interval) = self.policy.keepalive else { return Ok(()) };
        for address in self.topology.masters() {
            if self.connections.get(&address).is_some_and(|it| it.used_at.elapsed() >= interval) {
                self.exchange(&address, encode(&[b"PING"]), 1).await?;
            }
        }
        Ok(())
    }

    async fn connection(&mut self, address: &str) -> Result<&mut Connection<C::Link>, C::Error> {
        if !self.is_connected(address) {
            let link = self.connector.open(address).await?;
            let connection = Connection { link, db: Some(0), used_at: Instant::now() };
            self.connections.insert(address.to_owned(), connection);
        }
        Ok(self.connections.get_mut(address).expect("inserted above"))
    }

    /// Takes the connection out of the map. If the call fails or is cancelled, the connection is thus
    /// closed, and its unread replies are not taken for those of later requests.
    async fn start<'a>(
        &mut self,
        address: &'a str,
        commands: Vec<u8>,
    ) -> Result<Started<'a, C::Link>, C::Error> {
        self.connection(address).await?;
        let mut connection = self.connections.remove(address).expect("opened above");
        if let Err(error) = self.connector.write_ahead(&mut connection.link, &commands) {
            self.broken.insert(address.to_owned());
            return Err(error);
        }
        Ok(Started { address, connection, commands })
    }

    async fn finish(
        &mut self,
        started: Started<'_, C::Link>,
        count: usize,
    ) -> Result<Vec<Value>, C::Error> {
        let Started { address, mut connection, commands } = started;
        let replies =
            self.connector.exchange(address, &mut connection.link, &commands, count).await;
        if replies.is_ok() {
            connection.used_at = Instant::now();
            self.connections.insert(address.to_owned(), connection);
        } else {
            self.broken.insert(address.to_owned());
        }
        replies
    }
}
