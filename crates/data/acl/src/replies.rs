//! The replies of the `ACL` commands and the texts of denials, which nodes and sentinels have in
//! common.

use std::fmt::Display;

use slotward_resp::Reply;
use slotward_types::UnixMillis;

use crate::{AclRequest, Denied, LogEntry, Permissions, User};

/// The number of entries that `ACL LOG` returns without an argument.
pub const DEFAULT_LOG_COUNT: i64 = 10;
/// The strength of a password from `ACL GENPASS` without an argument.
pub const DEFAULT_PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;

impl Denied {
    /// Returns the reason's name and the denied object.
    pub fn reason(self, acl_request: &AclRequest<'_>) -> (&'static str, Vec<u8>) {
        match self {
            Denied::Command => ("command", acl_request.registry.full_name(acl_request.id).into()),
            Denied::Key(index) => ("key", acl_request.argv[index].into()),
            Denied::Channel(index) => ("channel", acl_request.argv[index].into()),
            Denied::Database(number) => ("database", number.to_string().into()),
        }
    }

    /// Builds the error message for this user. `verbose` names the denied object.
    pub fn text(self, user: &str, acl_request: &AclRequest<'_>, verbose: bool) -> String {
        let (reason, object) = self.reason(acl_request);
        let object = String::from_utf8_lossy(&object);
        match self {
            Denied::Command => {
                format!("User {user} has no permissions to run the '{object}' command")
            }
            Denied::Database(_) if verbose => {
                format!("User {user} has no permissions to access database {object}")
            }
            Denied::Database(_) => "No permissions to access database".to_owned(),
            _ if verbose => {
                format!("User {user} has no permissions to access the '{object}' {reason}")
            }
            _ => format!("No permissions to access a {reason}"),
        }
    }
}

/// Writes the reply of `ACL GETUSER`.
pub fn write_user(reply: &mut Reply, user: &User) {
    reply.map(3 + field_count(user.permissions()));
    reply.bulk(b"flags");
    let flags: Vec<&str> = user.flags().collect();
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords().len());
    user.passwords().iter().for_each(|hash| reply.bulk(hash.to_string().as_bytes()));
    write_permissions(reply, user.permissions());
    reply.bulk(b"selectors");
    reply.array(user.selectors().len());
    for permissions in user.selectors() {
        reply.map(field_count(permissions));
        write_permissions(reply, permissions);
    }
}

/// Returns the field count. `databases` is included only if restricted, since Redis has no such
/// field.
fn field_count(permissions: &Permissions) -> usize {
    3 + usize::from(!permissions.databases().is_empty())
}

fn write_permissions(reply: &mut Reply, permissions: &Permissions) {
    let fields = [
        ("commands", permissions.commands()),
        ("keys", permissions.keys()),
        ("channels", permissions.channels()),
        ("databases", permissions.databases()),
    ];
    for (name, rules) in fields {
        if name != "databases" || !rules.is_empty() {
            reply.bulk(name.as_bytes());
            reply.bulk(&rules);
        }
    }
}

/// Writes an entry of `ACL LOG`.
pub fn write_log_entry(reply: &mut Reply, entry: &LogEntry, now: UnixMillis) {
    let event = &entry.event;
    reply.map(10);
    reply.bulk(b"count");
    reply.integer(entry.count as i64);
    for (name, value) in [
        ("reason", event.reason.as_bytes()),
        ("context", event.context.name().as_bytes()),
        ("object", &event.object),
        ("username", &event.user),
    ] {
        reply.bulk(name.as_bytes());
        reply.bulk(value);
    }
    reply.bulk(b"age-seconds");
    reply.double((now.0 - entry.updated_at.0) as f64 / 1000.0);
    reply.bulk(b"client-info");
    reply.bulk(entry.client.as_bytes());
    for (name, value) in [
        ("entry-id", entry.id as i64),
        ("timestamp-created", entry.created_at.0),
        ("timestamp-last-updated", entry.updated_at.0),
    ] {
        reply.bulk(name.as_bytes());
        reply.integer(value);
    }
}

/// Returns the password of `ACL GENPASS`, from the random bytes that `fill` writes.
///
/// # Errors
/// The error reply, if `bits` is out of range or `fill` fails.
pub fn generate_password<E: Display>(
    bits: i64,
    fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
) -> Result<String, String> {
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {PASSWORD_BITS_MAX}"
        ));
    }
    let digits = bits.unsigned_abs().div_ceil(4) as usize;
    let mut bytes = vec![0; digits.div_ceil(2)];
    fill(&mut bytes).map_err(|error| format!("ERR cannot generate a random password: {error}"))?;
    let mut text = hex::encode(bytes);
    text.truncate(digits);
    Ok(text)
}
