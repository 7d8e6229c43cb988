//! Parses a server's replication state from `INFO`.

use slotward_resp::info;

use crate::Address;

/// A server's reported role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A master.
    Master,
    /// A replica.
    Replica,
}

impl Role {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Replica => "slave",
        }
    }
}

/// The `INFO` fields that a sentinel uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Changes with every start of the process.
    pub(crate) run_id: String,
    /// The reported role.
    pub role: Role,
    /// A replica's master.
    pub master: Option<Address>,
    /// Whether the replication link is up.
    pub(crate) link_is_up: bool,
    /// Downtime of the replication link, in seconds.
    pub(crate) link_down_seconds: u64,
    /// The replica priority. The lowest value is promoted first; 0 is never promoted.
    pub(crate) priority: u32,
    /// The replication offset.
    pub(crate) offset: u64,
    /// Whether the replica is announced to clients.
    pub(crate) is_announced: bool,
    /// The replicas that a master serves.
    pub replicas: Vec<Address>,
    /// Whether the server is a Slotward node managed by a sentinel Raft group.
    pub is_managed: bool,
}

impl Report {
    /// Parses an `INFO` reply. Returns `None` if it has no role.
    pub fn parse(text: &str) -> Option<Report> {
        let mut report = Report {
            run_id: String::new(),
            role: Role::Master,
            master: None,
            link_is_up: false,
            link_down_seconds: 0,
            priority: 100,
            offset: 0,
            is_announced: true,
            replicas: Vec::new(),
            is_managed: false,
        };
        let mut role = None;
        let mut host = "";
        let mut port = 0;
        for (name, value) in info::fields(text) {
            match name {
                "run_id" => value.clone_into(&mut report.run_id),
                "role" => {
                    role = match value {
                        "master" => Some(Role::Master),
                        "slave" => Some(Role::Replica),
                        _ => None,
                    }
                }
                "master_host" => host = value,
                "master_port" => port = value.parse().unwrap_or_default(),
                "master_link_status" => report.link_is_up = value == "up",
                "master_link_down_since_seconds" => {
                    report.link_down_seconds = value.parse().unwrap_or_default();
                }
                "slave_priority" => report.priority = value.parse().unwrap_or(100),
                // A master reports only `master_repl_offset`. Reading both fields makes a newly
                // promoted server comparable with replicas.
                "slave_repl_offset" | "master_repl_offset" => {
                    report.offset = report.offset.max(value.parse().unwrap_or_default());
                }
                "slotward_shard_epoch" => report.is_managed = true,
                "replica_announced" => report.is_announced = value != "0",
                _ => report.replicas.extend(replica(name, value)),
            }
        }
        report.role = role?;
        if port > 0 && !host.is_empty() {
            report.master = Some(Address::new(host, port));
        }
        Some(report)
    }
}

/// `slave0:ip=10.0.0.2,port=6379,state=online,…`
fn replica(name: &str, fields: &str) -> Option<Address> {
    let number = name.strip_prefix("slave")?;
    if number.is_empty() || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let field = |name| info::subfield(fields, name);
    let port = field("port")?.parse().ok().filter(|port| *port > 0)?;
    Some(Address::new(field("ip").filter(|host| !host.is_empty())?, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_master_and_replica_info() {
        let master = Report::parse(
            "# Server\r\nrun_id:abc\r\n# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
             slave0:ip=10.0.0.2,port=6380,state=online,offset=14,lag=0\r\n\
             slave1:ip=,port=6380,state=online\r\nslave2:ip=10.0.0.3,port=0\r\n",
        )
        .unwrap();
        assert_eq!((master.run_id.as_str(), master.role), ("abc", Role::Master));
        assert_eq!(master.replicas, [Address::new("10.0.0.2", 6380)]);
        let replica = Report::parse(
            "role:slave\r\nmaster_host:::1\r\nmaster_port:6379\r\nmaster_link_status:down\r\n\
             master_link_down_since_seconds:5\r\nslave_repl_offset:77\r\nslave_priority:0\r\n\
             replica_announced:0\r\n",
        )
        .unwrap();
        assert_eq!(replica.master, Some(Address::new("::1", 6379)));
        let state = (replica.link_is_up, replica.link_down_seconds, replica.offset);
        assert_eq!(state, (false, 5, 77));
        assert_eq!((replica.priority, replica.is_announced), (0, false));
        assert_eq!(Report::parse("-NOAUTH Authentication required."), None);
    }
}
