//! Checks a driver against a healthy, running system: what it acknowledges must be readable or delivered.

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::{base::lock, plan::Guarantee};
use firedrill_workload::{
    Route,
    client::{OpClient, Put},
    messaging::{ConnectionEvent, Session, SessionClient},
    payload,
};

use super::{
    Access, ClientSettings, Driver, DriverNode,
    conformance::{CheckResult, Report},
};

/// The timeout of each operation and of each wait for a message.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a paused connection must stay silent.
const PAUSE: Duration = Duration::from_secs(1);
const BODY_BYTES: usize = 256;

/// The bodies received so far, each with its connection. That of the consumer is 0.
type Received = Arc<Mutex<Vec<(u64, Vec<u8>)>>>;
type Checked = Result<(), String>;

/// Runs `command` against `nodes`, and passes each check's description and result to `report`. Stops at the first
/// failure. The log and the users that it creates in the system have `id` in their names, and stay there.
pub async fn run(command: &[String], nodes: Vec<DriverNode>, access: &Access, id: u32, log: &Path, report: Report<'_>) {
    let driver = match Driver::start(command, nodes, log, access, None).await {
        Ok(driver) => Arc::new(driver),
        Err(error) => return report("starts", CheckResult::Failed(error.to_string())),
    };
    let client = driver.client(ClientSettings {
        timeout: TIMEOUT,
        set_up_timeout: 3 * TIMEOUT,
        subscribe_timeout: TIMEOUT,
        guarantee: Guarantee::STRICTEST,
    });
    let mut checks = Checks { driver, id, report };
    let (has_logs, sessions) = (client.reads() || client.consumer().is_some(), client.sessions());
    let all = async {
        if has_logs {
            checks.logs(&*client).await?;
        } else {
            let why = "the driver sets neither `reads` nor `consumes`";
            (checks.report)("puts can be found again", CheckResult::Skipped(why));
        }
        if let Some(sessions) = &sessions {
            checks.sessions(&**sessions).await?;
        } else if !has_logs {
            let performed = async {
                client.set_up(&[]).await?;
                let result = client.request(&Route::default()).await.result;
                result.map_err(|failure| failure.reason)
            };
            checks.check("a request succeeds", performed.await)?;
        }
        Some(())
    };
    all.await;
}

struct Checks<'a> {
    driver: Arc<Driver>,
    id: u32,
    report: Report<'a>,
}

impl Checks<'_> {
    /// Reports a check, and returns `None` if it failed.
    fn check(&mut self, description: &str, result: Checked) -> Option<()> {
        let result = self.driver.failure().map_or(result, Err);
        let is_ok = result.is_ok();
        (self.report)(
            description,
            result.map_or_else(CheckResult::Failed, |()| CheckResult::Passed),
        );
        is_ok.then_some(())
    }

    /// Returns the `number`th write. No earlier test has used its item.
    fn write(&self, log: &str, number: usize) -> Put {
        let item = u64::from(self.id) << 16 | number as u64;
        Put {
            log: log.to_owned(),
            item,
            body: payload::encode(item, BODY_BYTES),
        }
    }

    async fn wait_for(&mut self, problem: &str, mut holds: impl AsyncFnMut() -> bool) -> Checked {
        let clock = self.driver.state.clock;
        let deadline = clock.now().plus(TIMEOUT);
        while !holds().await {
            if clock.now() > deadline {
                return Err(format!("after {TIMEOUT:?}, {problem}"));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn arrives(&mut self, received: &Received, connection: u64, write: &Put) -> Checked {
        let wanted = (connection, write.body.to_vec());
        let problem = "an acknowledged message had not arrived unchanged";
        self.wait_for(problem, async || lock(received).contains(&wanted)).await
    }

    async fn logs(&mut self, client: &dyn OpClient) -> Option<()> {
        let log = format!("l:test-{}", self.id);
        self.check("SetUp succeeds", client.set_up(std::slice::from_ref(&log)).await)?;
        let (consumer, received) = (client.consumer(), Received::default());
        if let Some(consumer) = &consumer {
            let received = Arc::clone(&received);
            consumer.subscribe(Box::new(move |_, body, _| lock(&received).push((0, body.to_vec()))));
            // A broker that keeps nothing delivers only once the consumer has subscribed.
            let (canary, route) = (self.write(&log, 0), Route::default());
            let is_subscribed =
                async || client.put(&canary, &route).await.result.is_ok() && consumer.is_drained().await;
            let subscribed = self.wait_for("no put and Drain had succeeded", is_subscribed).await;
            self.check("the consumer subscribes", subscribed)?;
        }
        let node_count = self.driver.nodes.len();
        let writes = Vec::from_iter((1..=node_count.max(3)).map(|number| self.write(&log, number)));
        let canary = payload::hash(&self.write(&log, 0).body);
        let mut positions = Vec::new();
        let put_all = async {
            for (index, write) in writes.iter().enumerate() {
                let result = client.put(write, &Route::pinned(index % node_count)).await.result;
                positions.push(result.map_err(|failure| failure.reason)?);
            }
            Ok(())
        };
        let acknowledged = put_all.await;
        self.check("puts through each node are acknowledged", acknowledged)?;
        if client.reads() {
            let read = client.read(&log, TIMEOUT).await.result;
            let compared = read.map_err(|failure| failure.reason).and_then(|items| {
                let stored = Vec::from_iter(items.iter().skip_while(|it| it.hash == canary));
                if stored.len() != writes.len() {
                    return Err(format!("it returned {} items for {} puts", stored.len(), writes.len()));
                }
                let expected = writes.iter().zip(positions);
                let matches = stored.iter().zip(expected).filter(|(item, (write, position))| {
                    item.hash == payload::hash(&write.body) && position.is_none_or(|it| it == item.position)
                });
                match matches.count() {
                    count if count == writes.len() => Ok(()),
                    count => Err(format!("only {count} of {} match in body and position", writes.len())),
                }
            });
            self.check("ReadLog returns them in order", compared)?;
        }
        if let Some(consumer) = &consumer {
            let drained = self
                .wait_for("Drain had not succeeded", async || consumer.is_drained().await)
                .await;
            let has_all = writes.iter().all(|it| lock(&received).contains(&(0, it.body.to_vec())));
            let complete = has_all.then_some(()).ok_or("a put was missing or changed".to_owned());
            self.check("the consumer has them once Drain succeeds", drained.and(complete))?;
        }
        Some(())
    }

    async fn sessions(&mut self, client: &dyn SessionClient) -> Option<()> {
        let sessions = ["a", "b"].map(|suffix| Session {
            user: format!("test{}{suffix}", self.id),
            device: 1,
            group: None,
            inbox: format!("test{}{suffix}", self.id),
        });
        self.check("SetUp creates sessions", client.set_up(&sessions).await)?;
        let received = Received::default();
        let sink = Arc::clone(&received);
        client.listen(Box::new(move |connection, event| {
            if let ConnectionEvent::Message { body, .. } = event {
                lock(&sink).push((connection, body.to_vec()));
            }
            Ok(())
        }));
        let (sender, recipient) = (1, 2);
        let [first, last] = [0, self.driver.nodes.len() - 1].map(|it| (!self.driver.features.routes).then_some(it));
        let connected = async {
            client.connect(sender, &sessions[0], first, TIMEOUT).await?;
            client.connect(recipient, &sessions[1], last, TIMEOUT).await
        };
        let connected = connected.await.map_err(|failure| failure.reason);
        self.check("two sessions connect, to the first and the last node", connected)?;
        let [direct, held, unsent] = [1, 2, 3].map(|number| self.write(&sessions[1].inbox, number << 8));
        let send = async |write| client.send(sender, write, TIMEOUT).await;

        let delivered = match send(&direct).await {
            Ok(()) => self.arrives(&received, recipient, &direct).await,
            Err(failure) => Err(failure.reason),
        };
        self.check("a message is acknowledged and delivered", delivered)?;

        client.set_paused(recipient, true).await;
        let sent = send(&held).await.map_err(|failure| failure.reason);
        self.driver.state.clock.sleep(PAUSE).await;
        let is_silent = !lock(&received).contains(&(recipient, held.body.to_vec()));
        let silent = is_silent.then_some(()).ok_or("a message arrived".to_owned());
        self.check("a paused connection gets nothing", sent.and(silent))?;
        client.set_paused(recipient, false).await;
        let delivered = self.arrives(&received, recipient, &held).await;
        self.check("it gets the message when it resumes", delivered)?;

        client.disconnect(sender).await;
        let refused = send(&unsent).await.err().map(drop).ok_or("it was OK".to_owned());
        self.check("a send on a closed connection fails", refused)
    }
}
