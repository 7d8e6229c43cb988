//! Hello messages, which sentinels exchange through the monitored servers.

use std::fmt;

use slotward_types::NodeId;

use crate::Address;

/// The Pub/Sub channel for hello messages.
pub const CHANNEL: &str = "__sentinel__:hello";

/// A hello message: eight comma-separated fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The sender's id.
    pub(crate) id: NodeId,
    /// The sender's announced address.
    pub(crate) address: Address,
    /// The sender's current epoch.
    pub(crate) epoch: u64,
    /// The master's name.
    pub(crate) group: String,
    /// The master's address.
    pub(crate) master: Address,
    /// The epoch in which the master was promoted.
    pub(crate) config_epoch: u64,
}

impl fmt::Display for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Hello { id, address, epoch, group, master, config_epoch } = self;
        write!(f, "{},{},{id},{epoch},{group},", address.host, address.port)?;
        write!(f, "{},{},{config_epoch}", master.host, master.port)
    }
}

impl Hello {
    /// Parses a message. Returns `None` if it is malformed.
    pub(crate) fn parse(text: &str) -> Option<Hello> {
        let fields: Vec<&str> = text.split(',').collect();
        let [host, port, id, epoch, group, master, master_port, config_epoch] = fields[..] else {
            return None;
        };
        Some(Hello {
            id: id.parse().ok()?,
            address: address(host, port)?,
            epoch: epoch.parse().ok()?,
            group: group.to_owned(),
            master: address(master, master_port)?,
            config_epoch: config_epoch.parse().ok()?,
        })
    }
}

fn address(host: &str, port: &str) -> Option<Address> {
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let is_valid =
        !host.is_empty() && host.len() < 256 && host.bytes().all(|b| b.is_ascii_graphic());
    is_valid.then(|| Address::new(host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redis_hello_round_trips() {
        let text =
            "10.0.0.9,26379,0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a,7,mymaster,10.0.0.1,6379,3";
        let hello = Hello::parse(text).unwrap();
        assert_eq!(hello.master, Address::new("10.0.0.1", 6379));
        assert_eq!(hello.to_string(), text);
        for (why, text) in [
            ("nothing", String::new()),
            ("an extra field", format!("{text},x")),
            ("no port", text.replacen("26379", "0", 1)),
            ("no id", text.replacen("0a0a", "zz", 1)),
            ("no host", text.replacen("10.0.0.9", "", 1)),
            ("a host with a newline", text.replacen("10.0.0.9", "a\nb", 1)),
            ("no epoch", text.replace(",7,", ",-7,")),
        ] {
            assert_eq!(Hello::parse(&text), None, "{why}");
        }
    }
}
