//! The client interface for systems with users, sessions and deliveries.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_core::{history::ReadItem, plan::Guarantee};

use super::{Put, SUBSCRIBE_TIMEOUT};
use crate::attempt::CallFailure;

/// One device of one user. It outlives its connections. Names consist of lower-case ASCII letters and digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The user's name.
    pub user: String,
    /// The device's number, from 1.
    pub device: u32,
    /// The address whose messages it gets: the user's name, or a topic that other users share.
    pub inbox: String,
    /// Its consumer group. Each message of the inbox must reach one member.
    pub group: Option<String>,
}

/// What happens on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionEvent<'a> {
    /// A message arrived.
    Message {
        /// Its body.
        body: &'a [u8],
        /// The user whom the system names as the sender, if it names one.
        sender: Option<&'a str>,
    },
    /// The connection ended, for this reason.
    Closed(&'a str),
}

/// Takes the events of each connection in order. An error says what the client should not have reported.
pub type EventSink = Box<dyn Fn(u64, ConnectionEvent<'_>) -> Result<(), &'static str> + Send + Sync>;

/// A client that holds many connections, each under a number that the workload chooses. Its upper 32 bits are the
/// same for all connections of a session. The client never retries or reconnects, and
/// every call returns within its timeout or a few seconds.
#[async_trait]
pub trait SessionClient: Send + Sync {
    /// Creates the accounts that `sessions` need. Called once, first.
    ///
    /// # Errors
    /// Returns the reason why that failed.
    async fn set_up(&self, sessions: &[Session]) -> Result<(), String>;

    /// Passes the events of all connections to `sink` from now on. Called once.
    fn listen(&self, sink: EventSink);

    /// Logs in and subscribes. `node` is an index into the balancer's names, if there is a balancer.
    ///
    /// # Errors
    /// Fails unless a message that is sent from now on will reach the session. The connection is then closed.
    async fn connect(
        &self,
        connection: u64,
        session: &Session,
        node: Option<usize>,
        timeout: Duration,
    ) -> Result<(), CallFailure>;

    /// Sends a message to the inbox `message.log`.
    ///
    /// # Errors
    /// Fails unless the system acknowledged it.
    async fn send(&self, connection: u64, message: &Put, timeout: Duration) -> Result<(), CallFailure>;

    /// Closes a connection without logging out.
    async fn disconnect(&self, connection: u64);

    /// Stops or resumes reading and acknowledging.
    async fn set_paused(&self, connection: u64, is_paused: bool);

    /// Returns what the system promises. If it may lose messages, the workload does not wait for all of them.
    fn guarantee(&self) -> Guarantee;

    /// Returns whether each subscription has a leader of its own, which no status reports.
    fn has_subscription_leaders(&self) -> bool {
        false
    }

    /// Returns whether [`SessionClient::read`] works.
    fn reads(&self) -> bool {
        false
    }

    /// Returns every message that the system has stored for an inbox, in order, whether or not it was delivered.
    ///
    /// # Errors
    /// Fails if the system cannot be read now.
    async fn read(&self, _inbox: &str) -> Result<Vec<ReadItem>, CallFailure> {
        Err(CallFailure::rejected("the client does not implement `read`"))
    }

    /// Returns how long the first logins may make no progress.
    fn start_timeout(&self) -> Duration {
        SUBSCRIBE_TIMEOUT
    }
}
