//! The hello message that announces a sentinel to the others that monitor the same master.
//!
//! ```text
//! host,port,id,epoch,master,master-host,master-port,master-epoch,grpc-host:grpc-port,group
//! ```
//!
//! The first eight fields are Redis Sentinel's. Each side ignores messages with a different field
//! count, so neither mistakes the other for a peer on a shared channel.

use std::fmt;

use slotward_types::NodeId;
use slotward_types::host_port;

use crate::raft::{GroupId, Member};

const BYTES_MAX: usize = 1024;

/// A hello message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The sender.
    pub(crate) sentinel: Member,
    /// The sender's Raft group, if any.
    pub(crate) group: Option<GroupId>,
    /// The highest epoch known to the sender.
    pub(crate) epoch: u64,
    /// The name of the monitored master.
    pub(crate) master: String,
    /// The master's host.
    pub(crate) master_host: String,
    /// The master's port.
    pub(crate) master_port: u16,
    /// The epoch in which the master was promoted.
    pub(crate) master_epoch: u64,
}

impl fmt::Display for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Member { id, resp, grpc } = &self.sentinel;
        let (host, port) = host_port::split(resp).unwrap_or((resp, "0"));
        let host = host_port::unbracket(host);
        write!(f, "{host},{port},{id},{},{},", self.epoch, self.master)?;
        write!(f, "{},{},{},{grpc},", self.master_host, self.master_port, self.master_epoch)?;
        match self.group {
            Some(group) => group.fmt(f),
            None => f.write_str("-"),
        }
    }
}

impl Hello {
    /// Parses a message. Returns `None` if it is not a Slotward hello.
    pub(crate) fn parse(text: &str) -> Option<Hello> {
        if text.len() > BYTES_MAX || text.contains(char::is_whitespace) {
            return None;
        }
        let fields: Vec<&str> = text.split(',').collect();
        let [host, port, id, epoch, master, master_host, master_port, master_epoch, grpc, group] =
            fields[..]
        else {
            return None;
        };
        let id = id.parse::<NodeId>().ok()?.to_string();
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let sentinel = Member { id, resp: format!("{host}:{port}"), grpc: grpc.to_owned() };
        if !sentinel.has_valid_addresses() {
            return None;
        }
        Some(Hello {
            sentinel,
            group: if group == "-" { None } else { Some(GroupId::parse(group)?) },
            epoch: epoch.parse().ok()?,
            master: master.to_owned(),
            master_host: master_host.to_owned(),
            master_port: master_port.parse().ok()?,
            master_epoch: master_epoch.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(host: &str, group: Option<GroupId>) -> Hello {
        Hello {
            sentinel: Member {
                id: "0a".repeat(20),
                resp: format!("{host}:26379"),
                grpc: format!("{host}:27379"),
            },
            group,
            epoch: 3,
            master: "mymaster".into(),
            master_host: "redis-master".into(),
            master_port: 6379,
            master_epoch: 2,
        }
    }

    #[test]
    fn a_hello_round_trips() {
        for hello in [hello("10.0.0.1", None), hello("[::1]", Some(GroupId(77)))] {
            assert_eq!(Hello::parse(&hello.to_string()), Some(hello));
        }
    }

    #[test]
    fn foreign_messages_are_ignored() {
        let ours = hello("10.0.0.1", None).to_string();
        let of_redis = ours.splitn(9, ',').take(8).collect::<Vec<_>>().join(",");
        for (why, text) in [
            ("a hello of Redis's sentinels", of_redis),
            ("nothing", String::new()),
            ("an extra field", format!("{ours},x")),
            ("no id", ours.replace(&"0a".repeat(20), "x")),
            ("no port", ours.replacen("26379", "0", 1)),
            ("no gRPC port", ours.replacen("27379", "-", 1)),
            ("no group", format!("{}xyz", ours.trim_end_matches('-'))),
            ("a space", ours.replace("mymaster", "my master")),
            ("too long", ours.replace("mymaster", &"m".repeat(BYTES_MAX))),
        ] {
            assert_eq!(Hello::parse(&text), None, "{why}: {text}");
        }
    }
}
