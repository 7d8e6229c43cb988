//! Parser for `CLUSTER NODES`.

use slotward_types::host_port;

/// One line of `CLUSTER NODES`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeLine {
    /// The node's id.
    pub id: String,
    /// The node's client address: host and port.
    pub address: String,
    /// The announced hostname, or empty.
    pub hostname: String,
    /// The node's flags.
    pub flags: Vec<String>,
    /// The master's ID, if the node is a replica.
    pub master: Option<String>,
    /// The node's slots, as inclusive ranges.
    pub slots: Vec<(u16, u16)>,
    /// The config epoch.
    pub epoch: u64,
    /// Slots in the state `MIGRATING`. Only the replying node's own line has them.
    pub migrating: Vec<u16>,
    /// Slots in the state `IMPORTING`. Only the replying node's own line has them.
    pub importing: Vec<u16>,
}

impl NodeLine {
    /// Whether `address` names this node, by its IP address or its announced hostname.
    pub fn has_address(&self, address: &str) -> bool {
        host_port::parse(address).zip(host_port::parse(&self.address)).is_some_and(
            |((host, port), listed)| {
                port == listed.1 && (host == listed.0 || host == self.hostname)
            },
        )
    }

    /// A node that is not in the cluster yet: only its address is known.
    pub fn new_node(address: &str) -> NodeLine {
        NodeLine { address: address.to_owned(), ..NodeLine::default() }
    }

    /// Whether the node has this flag.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|known| known == flag)
    }

    /// Whether the node has failed, or is suspected to.
    pub fn is_down(&self) -> bool {
        self.has_flag("fail") || self.has_flag("fail?")
    }

    /// Returns the node's replicas.
    pub fn replicas<'l>(&self, lines: &'l [NodeLine]) -> impl Iterator<Item = &'l NodeLine> {
        lines.iter().filter(|line| line.master.as_ref() == Some(&self.id))
    }
}

/// Parses the whole reply, skipping malformed lines.
pub fn parse(text: &str) -> Vec<NodeLine> {
    text.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<NodeLine> {
    let mut words = line.split(' ');
    let id = words.next()?.to_owned();
    let endpoint = words.next()?;
    let hostname = endpoint.split(',').nth(1).unwrap_or_default().to_owned();
    let address = endpoint.split(['@', ',']).next()?.to_owned();
    let flags = words.next()?.split(',').map(str::to_owned).collect();
    let master = words.next().filter(|&id| id != "-").map(str::to_owned);
    // Ping and pong times come before the epoch, and the link state after it.
    let epoch = words.nth(2).and_then(|epoch| epoch.parse().ok()).unwrap_or_default();
    let words = words.skip(1);
    let open_slots = |arrow: &str| {
        let slot = |word: &str| word.strip_prefix('[')?.split_once(arrow)?.0.parse::<u16>().ok();
        words.clone().filter_map(slot).collect()
    };
    let migrating = open_slots("->-");
    let importing = open_slots("-<-");
    let slots = words.filter_map(parse_range).collect();
    Some(NodeLine { id, address, hostname, flags, master, slots, epoch, migrating, importing })
}

fn parse_range(word: &str) -> Option<(u16, u16)> {
    let (first, last) = word.split_once('-').unwrap_or((word, word));
    Some((first.parse().ok()?, last.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_parsed() {
        let text = "aa 127.0.0.1:7000@17000,host myself,master - 0 0 1 connected 0-5460 9000 [5->-bb] [7-<-bb]\n\
                    bb 127.0.0.1:7001@17001 slave aa 0 0 1 connected\n\
                    nonsense\n";
        let nodes = parse(text);
        assert_eq!(nodes.len(), 2);
        assert!(nodes[0].has_address("host:7000") && !nodes[0].has_address("host:7001"));
        assert!(parse("a ::1:7@8 master -")[0].has_address("[::1]:7"));
        assert_eq!(
            (nodes[0].epoch, &nodes[0].migrating, &nodes[0].importing),
            (1, &vec![5], &vec![7])
        );
        assert_eq!(nodes[0].slots, [(0, 5460), (9000, 9000)]);
        assert_eq!(nodes[0].address, "127.0.0.1:7000");
        assert!(nodes[0].has_flag("master") && nodes[0].has_flag("myself"));
        assert_eq!(nodes[1].master.as_deref(), Some("aa"));
    }
}
