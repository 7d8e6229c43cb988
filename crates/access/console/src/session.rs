//! Login sessions. They are kept in memory only and do not survive a restart.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotward_http::Credentials;

use crate::cluster::Cluster;
use crate::link::{Address, NodeClient};

/// Idle timeout of a session.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Maximum number of sessions. The least recently used one is evicted.
const SESSIONS_MAX: usize = 1000;
/// Size and idle timeout of a session's connection pool.
const LINKS_MAX: usize = 128;
const LINK_IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// How a session's connections log in to the nodes.
#[derive(Clone)]
pub enum Login {
    /// As the `default` user, if it has no password.
    Anonymous,
    /// With a user's password.
    Password(Credentials),
    /// As the user of the console's own client certificate. Only the login link grants this.
    Certificate,
}

/// A browser session.
pub(crate) struct Session {
    pub(crate) login: Login,
    writable: AtomicBool,
    last_used: Mutex<Instant>,
    links: Mutex<Vec<(Address, u32, NodeClient, Instant)>>,
    /// The cached topology and its fetch time. The lock coalesces concurrent refreshes.
    pub(crate) cluster: tokio::sync::Mutex<Option<(Instant, Arc<Cluster>)>>,
    /// The cached key count, after its fetch time and database.
    pub(crate) key_count: tokio::sync::Mutex<Option<(Instant, u32, u64)>>,
}

impl Session {
    /// Creates a read-only session.
    pub(crate) fn new(login: Login) -> Session {
        Session {
            login,
            writable: AtomicBool::new(false),
            last_used: Mutex::new(Instant::now()),
            links: Mutex::default(),
            cluster: tokio::sync::Mutex::default(),
            key_count: tokio::sync::Mutex::default(),
        }
    }

    /// The name of the user.
    pub(crate) fn user(&self) -> &[u8] {
        match &self.login {
            Login::Anonymous => b"default",
            Login::Password(credentials) => &credentials.user,
            Login::Certificate => b"(certificate)",
        }
    }

    /// Whether the session is read-only.
    pub(crate) fn is_read_only(&self) -> bool {
        !self.writable.load(Ordering::Relaxed)
    }

    /// Switches read-only mode on or off.
    pub(crate) fn set_read_only(&self, read_only: bool) {
        self.writable.store(!read_only, Ordering::Relaxed);
    }

    /// Takes a pooled connection to this node and database.
    pub(crate) fn take_link(&self, to: &Address, db: u32) -> Option<NodeClient> {
        let mut links = lock(&self.links);
        links.retain(|(.., since)| since.elapsed() < LINK_IDLE_TIMEOUT);
        let at =
            links.iter().rposition(|(address, selected, ..)| address == to && *selected == db)?;
        Some(links.swap_remove(at).2)
    }

    /// Returns a connection to the pool. Its state must be unchanged.
    pub(crate) fn return_link(&self, to: &Address, db: u32, link: NodeClient) {
        let mut links = lock(&self.links);
        if links.len() >= LINKS_MAX {
            links.remove(0);
        }
        links.push((to.clone(), db, link, Instant::now()));
    }
}

/// All sessions, by cookie token.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<HashMap<String, Arc<Session>>>);

impl Sessions {
    /// Registers a session and returns its token.
    pub(crate) fn begin(&self, session: Arc<Session>) -> io::Result<String> {
        let token = token()?;
        let mut sessions = lock(&self.0);
        sessions.retain(|_, session| lock(&session.last_used).elapsed() < IDLE_TIMEOUT);
        if sessions.len() >= SESSIONS_MAX {
            let oldest = sessions.iter().min_by_key(|(_, session)| *lock(&session.last_used));
            let oldest = oldest.map(|(token, _)| token.clone());
            oldest.and_then(|oldest| sessions.remove(&oldest));
        }
        sessions.insert(token.clone(), session);
        Ok(token)
    }

    /// Returns the session with this token, unless it has expired.
    pub(crate) fn get(&self, token: &str, now: Instant) -> Option<Arc<Session>> {
        let mut sessions = lock(&self.0);
        let session = Arc::clone(sessions.get(token)?);
        let mut last_used = lock(&session.last_used);
        if now.saturating_duration_since(*last_used) >= IDLE_TIMEOUT {
            sessions.remove(token);
            return None;
        }
        *last_used = now;
        drop(last_used);
        Some(session)
    }

    /// Ends a session.
    pub(crate) fn end(&self, token: &str) {
        lock(&self.0).remove(token);
    }
}

/// Generates an unguessable token.
pub(crate) fn token() -> io::Result<String> {
    Ok(hex::encode(slotward_system::random_bytes::<32>()?))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("lock is not poisoned")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_expires_after_30_idle_minutes() {
        let (sessions, begun) = (Sessions::default(), Instant::now());
        let session = Arc::new(Session::new(Login::Anonymous));
        let token = sessions.begin(Arc::clone(&session)).expect("randomness");
        assert!(session.is_read_only(), "it begins so");
        assert_eq!(token.len(), 64);
        let minutes = |minutes: u64| begun + Duration::from_secs(60 * minutes);
        assert!(sessions.get(&token, minutes(29)).is_some());
        assert!(sessions.get(&token, minutes(58)).is_some(), "it was used");
        assert!(sessions.get(&token, minutes(89)).is_none());
        assert!(sessions.get(&token, minutes(58)).is_none(), "it does not come back");
        assert!(sessions.get("", begun).is_none());
    }

    #[test]
    fn oldest_session_is_evicted() {
        let sessions = Sessions::default();
        let begin =
            || sessions.begin(Arc::new(Session::new(Login::Anonymous))).expect("randomness");
        let (first, second) = (begin(), begin());
        (0..SESSIONS_MAX - 1).for_each(|_| drop(begin()));
        assert!(sessions.get(&first, Instant::now()).is_none());
        assert!(sessions.get(&second, Instant::now()).is_some());
    }
}
