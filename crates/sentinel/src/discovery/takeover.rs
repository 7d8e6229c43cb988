//! Who decides about a watched group: this sentinel and others like it, one failover at a time, or their log.
//!
//! ```text
//! watched ──► claimed ──► shard of the log ──► released
//!    ▲           │
//!    └───────────┘ its master does not come
//! ```
//!
//! The leader claims a group for the log when all its servers are Slotward nodes, all its sentinels belong to the group
//! of the leader, and nothing is wrong with the master. Whoever applies the claim changes no master any more. Then the
//! master is told to join the sentinels, and what it registers is the log's. If it does not come, the claim is given
//! up and everybody watches on; a registration that comes after that is refused.

use std::io;
use std::time::{Duration, Instant};

use slotward_failover::Entry;
use slotward_redis_sentinel::{Makeup, Role, Survey};
use slotward_topology::{Phase, Shard, Topology};
use slotward_types::NodeId;
use tokio::task::JoinSet;

use super::Discovery;
use super::adopt::{Address, Announced, master_of, report_of, sentinels};
use crate::config::Monitor;
use crate::control::SentinelView;
use crate::say::Limited;

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// The same while a group changes hands: its clients wait.
const LOOK_OFTEN: Duration = Duration::from_millis(30);
/// For how long a sentinel that belongs to a group has to hear its leader before it takes what it knows for the log.
const CATCH_UP: Duration = Duration::from_secs(1);
/// How long the others have to hear of a claim, and whoever they promoted to say so.
const SETTLE: Duration = Duration::from_millis(300);
/// How long the master has to come once it has agreed, however near it is.
const GIVE_UP_AFTER: Duration = Duration::from_secs(4);
/// Between two claims, if nothing came of the first; doubles each time.
const CLAIM_AGAIN: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(60));
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Who decides about a group, as far as the log says.
enum Standing<'a> {
    /// The log.
    Shard(&'a Shard),
    /// Nobody, for a moment.
    Claimed,
    /// Whoever the operator wants.
    Released,
    /// Those who watch it.
    Watched,
}

impl Standing<'_> {
    fn of<'a>(topology: &'a Topology, name: &str) -> Standing<'a> {
        let unmanaged = &topology.unmanaged;
        match topology.plain_group(name) {
            Some(shard) => Standing::Shard(shard),
            None if unmanaged.claimed.contains(name) => Standing::Claimed,
            None if unmanaged.released.get(name).is_some_and(|it| it.master.is_some()) => {
                Standing::Released
            }
            None => Standing::Watched,
        }
    }
}

/// What a sentinel remembers while it looks after a group.
struct Care {
    announced: Announced,
    /// Since when it hears a leader.
    led: Option<Instant>,
    /// Since when it sees the claim as the leader; and since when the master has agreed to come.
    claimed: Option<Instant>,
    agreed: Option<Instant>,
    /// Not to claim before this, and how long to wait next time.
    claim_at: Instant,
    pause: Duration,
}

impl Discovery {
    /// Sees to it that somebody decides about a group for as long as the settings name it.
    pub(super) async fn tend(self, monitor: Monitor) {
        let mut said = Limited::new(Duration::from_secs(30));
        let mut care = Care {
            announced: Announced::default(),
            led: None,
            claimed: None,
            agreed: None,
            claim_at: Instant::now(),
            pause: CLAIM_AGAIN.0,
        };
        while let Some(current) =
            self.watched.to_adopt().into_iter().find(|one| one.name == monitor.name)
        {
            let monitor =
                Monitor { user: current.user, password: current.password, ..monitor.clone() };
            let Some(view) = self.control.view().await else { return };
            let standing = Standing::of(&view.topology, &monitor.name);
            let is_changing = match &standing {
                Standing::Shard(shard) => shard.phase == Phase::New,
                Standing::Claimed => true,
                Standing::Released | Standing::Watched => false,
            };
            if let Err(error) = self.look_after(&monitor, &view, standing, &mut care).await {
                let name = &monitor.name;
                tracing::debug!("{name}: {error}");
                said.info(|| format!("{name} is not all in the sentinels' log: {error}"));
            }
            tokio::time::sleep(if is_changing { LOOK_OFTEN } else { LOOK_EVERY }).await;
        }
    }

    async fn look_after(
        &self,
        monitor: &Monitor,
        view: &SentinelView,
        standing: Standing<'_>,
        care: &mut Care,
    ) -> io::Result<()> {
        let (name, leads) = (&monitor.name, view.group.leading);
        care.led =
            view.group.leader.and(care.led).or_else(|| view.group.leader.map(|_| Instant::now()));
        if !matches!(standing, Standing::Claimed) {
            (care.claimed, care.agreed) = (None, None);
        }
        if !leads || !matches!(standing, Standing::Shard(_)) {
            care.announced = Announced::default();
        }
        match standing {
            Standing::Shard(shard) => {
                self.watched.hold(name, true);
                let survey = self.watched.survey(name);
                let announced = if leads {
                    let group = (shard, survey.as_ref());
                    self.tell_all(monitor, view, group, &mut care.announced).await
                } else {
                    Ok(())
                };
                // Until all replicas are in the log, whoever leads next may have to tell them.
                if survey.is_none_or(|survey| is_whole(shard, &survey)) {
                    self.watched.hand_over(name);
                }
                announced
            }
            Standing::Claimed => {
                self.watched.hold(name, true);
                if leads { self.take_over(monitor, view, care).await } else { Ok(()) }
            }
            Standing::Released => {
                self.watched.hand_over(name);
                let how = "it was released: SENTINEL SET name adopt yes takes it up again";
                Err(io::Error::other(how))
            }
            Standing::Watched => {
                // What the log has may not have arrived here yet.
                let is_behind = self.group.name().is_some()
                    && care.led.is_none_or(|since| since.elapsed() < CATCH_UP);
                if is_behind {
                    return Ok(());
                }
                if !self.watched.knows(name) {
                    // A server that is down is taken for the master that the settings call it, as in Redis.
                    let found = master_of(monitor).await;
                    let (host, port) =
                        found.unwrap_or_else(|_| (monitor.host.clone(), monitor.port));
                    self.watched.watch_at(name, slotward_redis_sentinel::Address::new(host, port));
                }
                self.watched.hold(name, false);
                if leads { self.claim(name, view, care).await } else { Ok(()) }
            }
        }
    }

    /// Claims a group that the log can manage.
    async fn claim(&self, name: &str, view: &SentinelView, care: &Care) -> io::Result<()> {
        let Some(survey) = self.watched.survey(name).filter(|_| Instant::now() >= care.claim_at)
        else {
            return Ok(());
        };
        let is_ours =
            |id: &NodeId| view.group.members.values().any(|member| member.id == id.to_string());
        match survey.makeup {
            Makeup::Mixed(other) => {
                let why = format!(
                    "{other} is no Slotward node, so it is watched as Redis's sentinels do it"
                );
                Err(io::Error::other(why))
            }
            Makeup::Slotward if !survey.sentinels.iter().all(is_ours) => {
                Err(io::Error::other("sentinels outside this group watch it, too"))
            }
            Makeup::Slotward if survey.is_calm => {
                self.put(Entry::Claim { group: name.to_owned() }).await
            }
            Makeup::Slotward | Makeup::Unknown => Ok(()),
        }
    }

    /// Has the master of a claimed group join the sentinels, or gives the claim up.
    async fn take_over(
        &self,
        monitor: &Monitor,
        view: &SentinelView,
        care: &mut Care,
    ) -> io::Result<()> {
        let waited = care.claimed.get_or_insert_with(Instant::now).elapsed();
        let is_coming = care.agreed.is_some_and(|since| since.elapsed() < self.time_to_come(view));
        if waited < SETTLE || is_coming {
            return Ok(());
        }
        let outcome = if care.agreed.is_some() {
            Err(io::Error::other("its master has agreed to come, and does not"))
        } else {
            self.call_master(monitor, view).await
        };
        match outcome {
            Ok(()) => care.agreed = Some(Instant::now()),
            Err(error) => {
                care.claim_at = Instant::now() + care.pause;
                care.pause = (care.pause * 2).min(CLAIM_AGAIN.1);
                let epoch = Default::default();
                self.put(Entry::Release { group: monitor.name.clone(), epoch }).await?;
                return Err(error);
            }
        }
        Ok(())
    }

    /// How long a master that has agreed has to register. It asks, and hears of the log's answer, a few times.
    fn time_to_come(&self, view: &SentinelView) -> Duration {
        let way = view.group.members.keys().map(|id| self.group.distance(*id)).max();
        GIVE_UP_AFTER + way.unwrap_or_default() * 10
    }

    async fn call_master(&self, monitor: &Monitor, view: &SentinelView) -> io::Result<()> {
        let survey = self.watched.survey(&monitor.name);
        let (Some(survey), Some(group)) = (survey, self.group.name()) else {
            return Err(io::Error::other("this sentinel does not know its master"));
        };
        let address =
            |at: &slotward_redis_sentinel::Address| -> Address { (at.host.clone(), at.port) };
        let master = address(&survey.master);
        self.check_roles(monitor, &master, &survey).await?;
        self.tell(monitor, ("ATTEND", group), &master, &sentinels(view)).await
    }

    /// A failover that began before the claim may have promoted somebody.
    async fn check_roles(
        &self,
        monitor: &Monitor,
        master: &Address,
        survey: &Survey,
    ) -> io::Result<()> {
        if report_of(monitor, master).await?.role != Role::Master {
            return Err(io::Error::other("its master has just changed"));
        }
        // All at once: clients wait meanwhile.
        let mut asked = JoinSet::new();
        for replica in survey.replicas.clone() {
            let monitor = monitor.clone();
            asked.spawn(async move {
                let report = report_of(&monitor, &(replica.host.clone(), replica.port)).await;
                report.is_ok_and(|report| report.role == Role::Master).then_some(replica)
            });
        }
        match asked.join_all().await.into_iter().flatten().next() {
            Some(replica) => Err(io::Error::other(format!("{replica} is a master, too"))),
            None => Ok(()),
        }
    }

    async fn put(&self, entry: Entry) -> io::Result<()> {
        match self.group.propose(entry, PROPOSE_TIMEOUT).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(refused)) => Err(io::Error::other(refused)),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

/// Whether the log has as many nodes as the group had when it was watched.
fn is_whole(shard: &Shard, survey: &Survey) -> bool {
    shard.phase == Phase::Served && shard.members.len() > survey.replicas.len()
}
