//! User spillover: users who get no service from one system of a run sign up at another.
//!
//! Arrivals are caused by failures, so they follow no schedule. They are still open-loop: each is scheduled for the
//! moment that the user gave up, regardless of earlier outcomes. A user leaves at most once, and then stops using the
//! original system. A fraction keep trying it, and count as returned on their first success.

use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
};

use firedrill_core::base::{Nanos, RngStreams, RunClock, lock};
use firedrill_workload::{LoadSpec, UserTracker, UserTrackers};
use rand::Rng as _;

use super::loads::{SpilloverEntry, spillover_of};

/// A user arriving at the destination system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Arrival {
    /// The phone number, which is the same on both systems.
    pub(crate) phone: String,
    /// The number of earlier arrivals.
    pub(crate) index: usize,
    /// When the user gave up.
    pub(crate) left_at: Nanos,
}

/// Handles an arrival. It is called synchronously and must not block.
type ArrivalHandler = Box<dyn FnMut(Arrival) + Send>;

/// The spillover of users from one system to another.
pub(crate) struct UserSpillover {
    /// The destination system.
    to: String,
    spec: SpilloverEntry,
    streams: RngStreams,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    users: Vec<User>,
    /// Maps each session to its user's index.
    sessions: BTreeMap<u64, usize>,
    /// Set only while the destination accepts arrivals.
    on_arrival: Option<ArrivalHandler>,
    gone: usize,
    back: usize,
}

struct User {
    phone: String,
    /// When the user's last operation succeeded.
    served: Option<Nanos>,
    status: UserStatus,
}

/// A user's status on the original system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserStatus {
    /// Has not left.
    Active,
    /// Has left permanently.
    Gone,
    /// Has left, but keeps trying the original system.
    GoneButRetrying,
    /// Left and has returned.
    Returned,
}

impl UserSpillover {
    /// Registers a user who may leave, with the user's sessions.
    pub(crate) fn register_user(&self, phone: String, sessions: impl IntoIterator<Item = u64>) {
        let mut state = lock(&self.state);
        let number = state.users.len();
        state.sessions.extend(sessions.into_iter().map(|it| (it, number)));
        state.users.push(User {
            phone,
            served: None,
            status: UserStatus::Active,
        });
    }

    fn on_timeout(&self, user: usize, intended: Nanos, at: Nanos) {
        let mut state = lock(&self.state);
        let State {
            users,
            on_arrival,
            gone,
            ..
        } = &mut *state;
        let (user, Some(on_arrival)) = (&mut users[user], on_arrival) else {
            return;
        };
        if user.status != UserStatus::Active || user.served.is_some_and(|served| served >= intended) {
            return;
        }
        let mut rng = self.streams.stream(&format!("return of {}", user.phone));
        let keeps_trying = rng.next_u64() % 100 < u64::from(self.spec.return_percent);
        user.status = if keeps_trying {
            UserStatus::GoneButRetrying
        } else {
            UserStatus::Gone
        };
        on_arrival(Arrival {
            phone: user.phone.clone(),
            index: *gone,
            left_at: at,
        });
        *gone += 1;
    }

    /// Starts passing users who give up to `on_arrival`.
    pub(crate) fn start_accepting(&self, on_arrival: ArrivalHandler) {
        lock(&self.state).on_arrival = Some(on_arrival);
    }

    /// Stops users from leaving.
    pub(crate) fn stop_accepting(&self) {
        // Drop it outside the lock, because it may own other references to `self`.
        let on_arrival = lock(&self.state).on_arrival.take();
        drop(on_arrival);
    }
}

impl UserTracker for UserSpillover {
    fn add_anonymous_user(&self, system: u16, session: u64) {
        self.register_user(format!("+997{system:03}{session:07}"), [session]);
    }

    fn has_left(&self, session: u64) -> bool {
        let state = lock(&self.state);
        let user = state.sessions.get(&session).map(|number| &state.users[*number]);
        user.is_some_and(|it| it.status == UserStatus::Gone)
    }

    /// Starts a timer. The user gives up if nothing succeeds before it expires.
    fn started(self: Arc<Self>, session: u64, intended: Nanos, clock: RunClock) {
        let Some(user) = lock(&self.state).sessions.get(&session).copied() else {
            return;
        };
        let until = intended.plus(self.spec.after.get());
        // The task ends when the timer expires or the workload's runtime shuts down.
        tokio::spawn(async move {
            clock.sleep_until(until).await;
            self.on_timeout(user, intended, until);
        });
    }

    fn served(&self, session: u64, at: Nanos) {
        let mut state = lock(&self.state);
        let Some(number) = state.sessions.get(&session).copied() else {
            return;
        };
        let user = &mut state.users[number];
        user.served = Some(at);
        if user.status == UserStatus::GoneButRetrying {
            user.status = UserStatus::Returned;
            state.back += 1;
        }
    }

    fn summary(&self) -> String {
        let state = lock(&self.state);
        format!(
            "of {} users of {}, {} gave up and signed up at {}; {} of them came back",
            state.users.len(),
            self.spec.of,
            state.gone,
            self.to,
            state.back
        )
    }
}

impl fmt::Debug for UserSpillover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserSpillover")
            .field("to", &self.to)
            .finish_non_exhaustive()
    }
}

/// The spillover routes of a run. Each system has at most one outgoing route.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpilloverRoutes(BTreeMap<String, Arc<UserSpillover>>);

impl SpilloverRoutes {
    /// Finds the routes among a run's trackers.
    pub(crate) fn among(trackers: &UserTrackers) -> Self {
        let routes = trackers.iter().filter_map(|(system, tracker)| {
            let tracker: Arc<dyn Any + Send + Sync> = tracker.clone();
            Some((system.clone(), tracker.downcast::<UserSpillover>().ok()?))
        });
        Self(routes.collect())
    }

    /// Returns the route out of `system`.
    pub(crate) fn from(&self, system: &str) -> Option<Arc<UserSpillover>> {
        self.0.get(system).cloned()
    }

    /// Returns the route that feeds `load`.
    pub(crate) fn to(&self, load: &LoadSpec) -> Option<Arc<UserSpillover>> {
        self.from(&spillover_of(load)?.of)
    }
}

/// Creates the route that feeds `load`, if it has one, and returns it with the name of the system that users leave.
pub(crate) fn route_into(load: &LoadSpec, streams: RngStreams) -> Option<(String, Arc<dyn UserTracker>)> {
    let spec = spillover_of(load)?;
    let from = spec.of.clone();
    let spillover: Arc<dyn UserTracker> = Arc::new(UserSpillover {
        to: load.system.clone(),
        spec,
        streams,
        state: Mutex::default(),
    });
    Some((from, spillover))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const fn at(ms: u64) -> Nanos {
        Nanos::from_millis(ms)
    }

    /// Returns a spillover of 100 users with two sessions each and a 2 s timeout, and the list of arrivals.
    fn spillover(return_percent: u32) -> (Arc<UserSpillover>, Arc<Mutex<Vec<Arrival>>>) {
        let spillover = Arc::new(UserSpillover {
            to: "t".to_owned(),
            spec: SpilloverEntry {
                of: "w".to_owned(),
                after: "2s".parse().unwrap(),
                return_percent,
            },
            streams: RngStreams::new(1),
            state: Mutex::default(),
        });
        for user in 0..100_u64 {
            spillover.register_user(format!("+{user}"), [user * 2 + 1, user * 2 + 2]);
        }
        let arrived = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&arrived);
        spillover.start_accepting(Box::new(move |arrival| lock(&sink).push(arrival)));
        (spillover, arrived)
    }

    #[tokio::test(start_paused = true)]
    async fn unserved_user_leaves_once_at_timeout() {
        let clock = RunClock::start_virtual();
        let (spillover, arrived) = spillover(0);
        // User 0 always fails on both devices, user 1 is served in time, and user 2 too late.
        for (session, intended) in [(1, 100), (2, 700), (1, 3000), (3, 200), (5, 300)] {
            spillover.clone().started(session, at(intended), clock);
        }
        clock.sleep_until(at(1000)).await;
        spillover.served(4, clock.now());
        clock.sleep_until(at(2500)).await;
        spillover.served(5, clock.now());
        clock.sleep_until(at(9000)).await;
        let arrivals: Vec<_> = lock(&arrived).iter().map(|it| (it.phone.clone(), it.left_at)).collect();
        assert_eq!(arrivals, [("+0".to_owned(), at(2100)), ("+2".to_owned(), at(2300))]);
        assert!(spillover.has_left(1) && spillover.has_left(2) && !spillover.has_left(3));
    }

    #[tokio::test(start_paused = true)]
    async fn share_keeps_trying_and_returns_when_served() {
        let clock = RunClock::start_virtual();
        let (spillover, arrived) = spillover(30);
        for user in 0..100 {
            spillover.clone().started(user * 2 + 1, at(10), clock);
        }
        clock.sleep_until(at(5000)).await;
        assert_eq!(lock(&arrived).len(), 100);
        let retrying: Vec<u64> = (0..100)
            .map(|it| it * 2 + 1)
            .filter(|it| !spillover.has_left(*it))
            .collect();
        assert!((15..=45).contains(&retrying.len()), "{}", retrying.len());
        for session in &retrying {
            spillover.served(*session, clock.now());
            spillover.served(*session, clock.now());
            // A user leaves only once.
            spillover
                .clone()
                .started(*session, clock.now().plus(Duration::from_millis(1)), clock);
        }
        clock.sleep_until(at(9000)).await;
        assert_eq!(lock(&arrived).len(), 100);
        let back = retrying.len();
        assert_eq!(
            spillover.summary(),
            format!("of 100 users of w, 100 gave up and signed up at t; {back} of them came back")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn users_stay_when_destination_is_closed() {
        let clock = RunClock::start_virtual();
        let (spillover, arrived) = spillover(0);
        spillover.clone().started(1, at(10), clock);
        spillover.stop_accepting();
        clock.sleep_until(at(5000)).await;
        assert!(lock(&arrived).is_empty() && !spillover.has_left(1));
    }
}
