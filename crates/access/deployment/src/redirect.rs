//! `MOVED` and `ASK` replies.

use slotward_resp::{ErrorCode, Value};
use slotward_types::{Slot, host_port};

/// A reply that sends the client to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Redirect {
    /// Whether this is `ASK`, which applies to one request. `MOVED` names the slot's new owner.
    pub is_ask: bool,
    /// The slot of the request's keys.
    pub slot: Slot,
    /// The other node, as `HOST:PORT`.
    pub address: String,
}

impl Redirect {
    /// Parses a reply of the node at `sender`.
    pub fn parse(reply: &Value, sender: &str) -> Option<Redirect> {
        let Value::Error(text) = reply else { return None };
        let code = ErrorCode::of(text);
        if !code.is_redirect() {
            return None;
        }
        let mut words = text.split(' ').skip(1);
        let slot = Slot::new(words.next()?.parse().ok()?).ok()?;
        let address = with_host(words.next()?, sender);
        Some(Redirect { is_ask: code == ErrorCode::Ask, slot, address })
    }
}

/// Fills in an empty host, which stands for the host of the node that sent the address.
pub fn with_host(address: &str, sender: &str) -> String {
    match host_port::host(address) {
        "" => format!("{}{address}", host_port::host(sender)),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_are_parsed() {
        for (text, want) in [
            ("MOVED 12 h:7000", Some((false, 12, "h:7000"))),
            ("ASK 5 ::1:7", Some((true, 5, "::1:7"))),
            ("MOVED 12 :7000", Some((false, 12, "sender:7000"))),
            ("MOVED 16384 h:7000", None),
            ("MOVED 12", None),
            ("ERR MOVED 12 h:7000", None),
        ] {
            let redirect = Redirect::parse(&Value::Error(text.to_owned()), "sender:1");
            let parts = redirect.as_ref().map(|it| (it.is_ask, it.slot.get(), it.address.as_str()));
            assert_eq!(parts, want, "{text}");
        }
        assert_eq!(Redirect::parse(&Value::Simple("MOVED 5 h:7".to_owned()), "sender:1"), None);
    }
}
