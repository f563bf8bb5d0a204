//! Presents a driver to the workload as a [`SessionClient`].

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use firedrill_core::history::ReadItem;
use firedrill_proto::firedrill::v1::{
    self as proto, ListenRequest, PerformRequest, SetUpRequest, connection_event::Event, perform_request::Kind,
    perform_response::Outcome,
};
use firedrill_workload::{
    client::{CallFailure, Put},
    messaging::{ConnectionEvent, EventSink, Session, SessionClient},
    payload,
};

use super::{ClientSettings, Driver, call_failed, driver_failed, shorten};

/// The timeout of operations that do not involve the system.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Sessions {
    pub(super) driver: Arc<Driver>,
    pub(super) settings: ClientSettings,
}

impl Sessions {
    /// Returns the processes that hold the connections.
    fn holders(&self) -> &[Driver] {
        match &self.driver.remotes[..] {
            [] => std::slice::from_ref(&*self.driver),
            remotes => remotes,
        }
    }

    /// Returns the one that holds all connections of a session.
    fn holder(&self, connection: u64) -> &Driver {
        &self.holders()[(connection >> 32) as usize % self.holders().len()]
    }

    async fn perform(
        &self,
        kind: Kind,
        connection: u64,
        timeout: Duration,
        rest: PerformRequest,
    ) -> Result<(), CallFailure> {
        let request = PerformRequest {
            kind: kind.into(),
            connection,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
            ..rest
        };
        match self.holder(connection).state.operations.perform(request).await {
            Some(response) if response.outcome() == Outcome::Ok => Ok(()),
            Some(response) if response.outcome() == Outcome::Failed => {
                Err(CallFailure::refused(shorten(&response.error)).with_detail(&response.error_detail))
            }
            Some(response) => Err(CallFailure::unknown(shorten(&response.error)).with_detail(&response.error_detail)),
            None => Err(driver_failed()),
        }
    }

    /// Performs an operation that the driver must always answer with OK.
    async fn command(&self, kind: Kind, connection: u64) {
        if let Err(failure) = self
            .perform(kind, connection, LOCAL_TIMEOUT, PerformRequest::default())
            .await
        {
            let what = format!("did not answer {} with OK: {}", kind.as_str_name(), failure.reason);
            self.holder(connection).state.fail(&what);
        }
    }
}

fn listen(driver: &Driver, sink: Arc<EventSink>) {
    let (state, mut rpc) = (Arc::clone(&driver.state), driver.rpc.clone());
    let listen = async move {
        let mut events = rpc.listen(ListenRequest {}).await?.into_inner();
        while let Some(proto::ConnectionEvent { connection, event }) = events.message().await? {
            let result = match &event {
                Some(Event::Message(message)) => {
                    let (body, sender) = (&message.body, Some(&*message.sender).filter(|it| !it.is_empty()));
                    sink(connection, ConnectionEvent::Message { body, sender })
                }
                Some(Event::Closed(reason)) => sink(connection, ConnectionEvent::Closed(&shorten(reason))),
                None => return Ok(format!("sent an empty event for connection {connection}")),
            };
            if let Err(problem) = result {
                return Ok(format!("sent an event for connection {connection}, {problem}"));
            }
        }
        Ok("ended the Listen stream".to_owned())
    };
    driver.executor.handle().spawn(async move {
        let problem = listen.await.unwrap_or_else(|status| call_failed("Listen", &status));
        state.fail_after_exit(&problem).await;
    });
}

fn to_proto(session: &Session) -> proto::Session {
    proto::Session {
        user: session.user.clone(),
        device: session.device,
        inbox: session.inbox.clone(),
        group: session.group.clone().unwrap_or_default(),
    }
}

#[async_trait]
impl SessionClient for Sessions {
    async fn set_up(&self, sessions: &[Session]) -> Result<(), String> {
        let request = SetUpRequest {
            sessions: sessions.iter().map(to_proto).collect(),
            ..SetUpRequest::default()
        };
        for driver in self.driver.processes() {
            driver.set_up(request.clone(), self.settings.set_up_timeout).await?;
        }
        Ok(())
    }

    fn listen(&self, sink: EventSink) {
        let sink = Arc::new(sink);
        self.holders().iter().for_each(|it| listen(it, Arc::clone(&sink)));
    }

    async fn connect(
        &self,
        connection: u64,
        session: &Session,
        node: Option<usize>,
        timeout: Duration,
    ) -> Result<(), CallFailure> {
        let node = node.map(|index| &self.holder(connection).nodes[index]);
        let request = PerformRequest {
            session: Some(to_proto(session)),
            node: node.map(|it| it.name.clone()).unwrap_or_default(),
            address: node.map(|it| it.address.clone()).unwrap_or_default(),
            ..PerformRequest::default()
        };
        self.perform(Kind::Connect, connection, timeout, request).await
    }

    async fn send(&self, connection: u64, message: &Put, timeout: Duration) -> Result<(), CallFailure> {
        let request = PerformRequest {
            log: message.log.clone(),
            item: message.item,
            body: message.body.to_vec(),
            ..PerformRequest::default()
        };
        self.perform(Kind::Send, connection, timeout, request).await
    }

    async fn disconnect(&self, connection: u64) {
        self.command(Kind::Disconnect, connection).await;
    }

    async fn set_paused(&self, connection: u64, is_paused: bool) {
        self.command(if is_paused { Kind::Pause } else { Kind::Resume }, connection)
            .await;
    }

    fn guarantee(&self) -> firedrill_core::plan::Guarantee {
        self.settings.guarantee
    }

    fn reads(&self) -> bool {
        self.driver.features.reads && !self.driver.features.reads_only_logs
    }

    fn has_subscription_leaders(&self) -> bool {
        self.driver.features.subscription_leaders
    }

    async fn read(&self, inbox: &str) -> Result<Vec<ReadItem>, CallFailure> {
        self.driver.read(inbox, None, payload::author).await
    }

    fn start_timeout(&self) -> Duration {
        self.settings.subscribe_timeout
    }
}
