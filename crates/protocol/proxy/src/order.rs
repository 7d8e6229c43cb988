//! Keeps a key's notifications in order when the key changes its node.
//!
//! The old and the new owner use different feeds, so the new owner's notifications may arrive first.
//! They have a higher topology version, and are held for a *round*: the entry pings all feeds, and
//! waits for the pongs. The old owner stopped before the new one began, so its last notification is
//! ahead of its pong.
//!
//! A key that `MIGRATE` sends changes its node within one version. Each notification from a slot's
//! importer therefore waits for a round.

use crate::feed::Notification;

/// The notifications that wait for earlier ones.
#[derive(Debug, Default)]
pub struct NotificationOrder {
    /// No notification with a lower version than this is still on its way.
    settled_version: u64,
    held: Vec<Notification>,
    held_bytes: usize,
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    /// The version that the round settles.
    version: u64,
    /// The number of notifications that had arrived before the pings were sent.
    held_count: usize,
}

fn size(notification: &Notification) -> usize {
    size_of::<Notification>() + notification.channel.len() + notification.text.len()
}

impl NotificationOrder {
    /// Returns the notification if it can be delivered now.
    pub fn push(&mut self, notification: Notification) -> Option<Notification> {
        let version = notification.version;
        if notification.is_importing {
            // The key's notifications after the end of the migration must not overtake this one.
            self.settled_version = self.settled_version.min(version);
            if let Some(round) = &mut self.round {
                round.version = round.version.min(version);
            }
        } else if version <= self.settled_version {
            return Some(notification);
        }
        self.held_bytes += size(&notification);
        self.held.push(notification);
        None
    }

    /// The memory of the notifications that are held.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns whether a round is needed. If so, ping all feeds, and call
    /// [`NotificationOrder::end_round`] once they have answered.
    pub fn begin_round(&mut self) -> bool {
        let version = self.held.iter().map(|held| held.version).max();
        self.round = version.map(|version| Round { version, held_count: self.held.len() });
        self.round.is_some()
    }

    /// Returns the notifications to deliver, in order.
    pub fn end_round(&mut self) -> Vec<Notification> {
        let Some(round) = self.round.take() else { return Vec::new() };
        self.settled_version = self.settled_version.max(round.version);
        let mut released = Vec::new();
        for (index, held) in std::mem::take(&mut self.held).into_iter().enumerate() {
            let needs_next_round = held.is_importing && index >= round.held_count;
            if held.version > self.settled_version || needs_next_round {
                self.held.push(held);
            } else {
                self.held_bytes -= size(&held);
                released.push(held);
            }
        }
        // The sort is stable, so each feed's order is kept.
        released.sort_by_key(|held| (held.version, held.is_importing));
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(version: u64, is_importing: bool, text: &str) -> Notification {
        Notification { version, is_importing, channel: Vec::new(), text: text.into() }
    }

    fn texts(notifications: Vec<Notification>) -> Vec<String> {
        notifications.into_iter().map(|it| String::from_utf8(it.text).unwrap()).collect()
    }

    fn settled_at(version: u64) -> NotificationOrder {
        let mut order = NotificationOrder::default();
        order.push(event(version, false, ""));
        order.begin_round();
        order.end_round();
        order
    }

    #[test]
    fn each_owner_follows_the_one_before() {
        let mut order = settled_at(1);
        assert_eq!(order.push(event(3, false, "third")), None);
        assert!(order.begin_round());
        assert_eq!(order.push(event(2, false, "second")), None);
        assert_eq!(order.push(event(4, false, "fourth")), None);
        assert!(order.push(event(1, false, "first")).is_some());
        assert_eq!(texts(order.end_round()), ["second", "third"]);
        assert!(order.begin_round());
        assert_eq!(texts(order.end_round()), ["fourth"]);
        assert!(order.push(event(4, false, "fifth")).is_some());
        assert!(!order.begin_round());
        assert_eq!(order.held_bytes(), 0);
    }

    #[test]
    fn an_importer_waits_for_pings_that_were_sent_after_its_notification() {
        let mut order = settled_at(2);
        assert_eq!(order.push(event(1, true, "early")), None);
        assert!(order.begin_round());
        assert_eq!(order.push(event(1, true, "late")), None);
        assert_eq!(order.push(event(2, false, "after the migration")), None);
        assert_eq!(texts(order.end_round()), ["early"]);
        assert!(order.begin_round());
        assert_eq!(texts(order.end_round()), ["late", "after the migration"]);
    }
}
