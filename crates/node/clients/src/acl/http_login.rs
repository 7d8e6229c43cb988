//! Stateless authentication of HTTP requests.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_acl::{AclRequest, Context, Event};
use slotward_commands::Registry;
use slotward_config::Settings;
use slotward_resp::{Args, Span};
use slotward_runtime::clock;

use super::{Account, Acl};

/// The credentials of an HTTP request.
pub struct HttpLogin<'a> {
    /// The client's address.
    pub peer_ip: IpAddr,
    /// The supplied username.
    pub user: &'a [u8],
    /// The supplied password.
    pub password: &'a [u8],
}

/// Maximum length of a rejected username in the ACL log.
const LOGGED_NAME_BYTES_MAX: usize = 1024;

impl Acl {
    /// Authenticates the credentials. Failures go to the ACL log.
    pub fn log_in(&self, login: &HttpLogin<'_>, settings: &Settings) -> Option<Arc<Account>> {
        let account = self.account(login.user);
        let account =
            account.filter(|account| account.user.load().accepts_password(login.password));
        if account.is_none() {
            // Index 0 of `REASONS` is "auth".
            self.denial_count[0].fetch_add(1, Ordering::Relaxed);
            let event = Event {
                reason: "auth",
                context: Context::TopLevel,
                object: b"HTTP".as_slice().into(),
                user: login.user[..login.user.len().min(LOGGED_NAME_BYTES_MAX)].into(),
            };
            let entries_max = usize::try_from(settings.acllog_max_len).unwrap_or(usize::MAX);
            let client = format!("addr={} cmd=http", login.peer_ip);
            self.log.lock().record(clock::unix_now(), event, client, entries_max);
        }
        account
    }
}

impl Account {
    /// Whether the user may run `command` without arguments.
    pub fn may_run(&self, registry: &Registry, command: &str) -> bool {
        let Some(id) = registry.by_name(command.as_bytes()) else { return false };
        let spans = [Span { start: 0, len: command.len() as u32 }];
        let argv = Args::new(command.as_bytes(), &spans);
        let request = AclRequest { registry, id, argv, db: 0, databases: 1 };
        self.user.load().check(&request).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_config::Config;

    #[test]
    fn a_wrong_password_is_counted_and_logged() {
        let registry = Registry::new(std::iter::empty());
        let mut config = Config::new();
        config.set(&[("requirepass", "secret")], true).unwrap();
        let acl = Acl::new(&registry, &config, false).unwrap();
        let try_with = |password: &[u8]| {
            let login = HttpLogin { peer_ip: [10, 0, 0, 1].into(), user: b"default", password };
            acl.log_in(&login, config.settings())
        };
        assert!(try_with(b"secret").is_some() && acl.denial_count("auth") == 0);
        assert!(try_with(b"guess").is_none() && acl.denial_count("auth") == 1);
        let log = acl.log.lock();
        let entry = log.entries().next().expect("it is remembered");
        assert_eq!((entry.event.reason, entry.client.as_str()), ("auth", "addr=10.0.0.1 cmd=http"));
    }
}
