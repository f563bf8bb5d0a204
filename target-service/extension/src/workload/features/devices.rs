//! The logged-in devices of a feature's load, and their calls.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use firedrill_core::{
    base::{Nanos, lock},
    history::Event,
};
use firedrill_proto::chat::v1::{AcknowledgeRequest, Caller, HistoryRequest, OpenRequest, SendRequest, SendResponse};
use firedrill_workload::{LoadSpec, client::CallFailure};
use target_service::node::{Request, Response, Rpc};

use super::{Called, canary::Search};
use crate::{
    history::{FeatureEvent, Observation},
    workload::{ChatState, class, client::ChatClient},
};

const LOG_IN_TIMEOUT: Duration = Duration::from_secs(30);
/// Keeps the items of different loads apart, and their ids readable.
const ITEMS_PER_LOAD: u64 = 10_000_000_000;

/// Any number names a device: consecutive numbers belong to consecutive users, and wrap around to their next devices.
pub(super) struct Devices {
    pub(super) chat: Arc<ChatState>,
    pub(super) load: usize,
    pub(super) users: u64,
    callers: Vec<Caller>,
    /// Set if the load has plaintext to look for.
    pub(super) wire: Option<Mutex<Search>>,
}

impl Devices {
    pub(super) async fn log_in(chat: &Arc<ChatState>, load: usize, users: u32, per_user: u32) -> Called<Self> {
        let wire = (chat.plan.loads[load].class == class::ENCRYPTED).then(Mutex::default);
        let mut devices = Self {
            chat: Arc::clone(chat),
            load,
            users: users.into(),
            callers: Vec::new(),
            wire,
        };
        for number in 0..users * per_user {
            let phone = format!(
                "+996{:03}{load:03}{:03}{}",
                chat.plan.number,
                number % users,
                chat.plan.phone_suffix
            );
            let (client, timeout, deadline) = (
                devices.client(number.into()),
                devices.timeout(),
                devices.now().plus(LOG_IN_TIMEOUT),
            );
            let user = chat
                .retry_until(&phone, deadline, || client.sign_up(&phone, timeout))
                .await?
                .user;
            let device = number / users + 1;
            let session = chat
                .retry_until(&phone, deadline, || {
                    client.open_session(user, device, chat.salt, timeout)
                })
                .await?
                .session;
            devices.callers.push(Caller { user, device, session });
        }
        Ok(devices)
    }

    pub(super) fn spec(&self) -> &LoadSpec {
        &self.chat.plan.loads[self.load]
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.spec().op_timeout_ms)
    }

    pub(super) fn now(&self) -> Nanos {
        self.chat.plan.engine.clock.now()
    }

    pub(super) const fn count(&self) -> u64 {
        self.callers.len() as u64
    }

    /// Returns the history's id for the load's item `number`. It is never 0.
    pub(super) const fn item(&self, number: u64) -> u64 {
        self.load as u64 * ITEMS_PER_LOAD + number + 1
    }

    pub(super) fn caller(&self, device: u64) -> Caller {
        self.callers[(device % self.count()) as usize]
    }

    fn client(&self, device: u64) -> &dyn ChatClient {
        let groups = &self.chat.plan.groups;
        &*groups[(device % self.users) as usize % groups.len()].client
    }

    pub(super) fn account_shard(&self, device: u64) -> String {
        self.client(device).shard_of_user(self.caller(device).user)
    }

    /// Returns the shard of the conversation with the next user.
    pub(super) fn conversation_shard(&self, device: u64) -> String {
        self.client(device)
            .conversation(self.caller(device).user, self.caller(device + 1).user)
            .1
    }

    pub(super) fn record(&self, began: Nanos, observed: Observation) {
        let (engine, class) = (&self.chat.plan.engine, self.spec().class.name().to_owned());
        engine.recorder.record(Event::custom(FeatureEvent {
            began,
            at: self.now(),
            system: engine.system.clone(),
            class,
            observed,
        }));
    }

    /// Makes the call that `request` builds from the device's `caller` field.
    pub(super) async fn call<Q: Rpc>(
        &self,
        device: u64,
        request: impl FnOnce(Option<Caller>) -> Q,
    ) -> Called<Q::Response> {
        let request: Request = request(Some(self.caller(device))).into();
        let path = request.path();
        self.wire
            .iter()
            .for_each(|it| lock(it).add(&request.encode(), || format!("a request to {path}")));
        let response = self
            .client(device)
            .request(self.caller(device), request, self.timeout())
            .await
            .result?;
        self.wire
            .iter()
            .for_each(|it| lock(it).add(&response, || format!("a response of {path}")));
        Response::Message(response)
            .decode()
            .ok_or_else(|| CallFailure::unknown("lost"))
    }

    /// Sends the message `item`, and records its acknowledgement.
    pub(super) async fn send(
        &self,
        (from, to): (u64, u64),
        item: u64,
        body: Bytes,
        ttl_ms: u64,
    ) -> Called<SendResponse> {
        let (
            Caller {
                user: sender,
                device,
                session,
            },
            began,
        ) = (self.caller(from), self.now());
        let request = SendRequest {
            sender,
            device,
            session,
            recipient: self.caller(to).user,
            client_id: item,
            body,
            ttl_ms,
            ..SendRequest::default()
        };
        let sent = self.call(from, |_| request).await?;
        self.record(began, Observation::Acknowledged { item });
        Ok(sent)
    }

    /// Returns the body of the message `item`, unless it is gone.
    pub(super) async fn fetch(&self, device: u64, item: u64, sent: SendResponse) -> Called<Option<Bytes>> {
        let request = |caller| HistoryRequest {
            conversation: sent.conversation,
            after: sent.position.saturating_sub(1),
            limit: 1,
            epoch: 0,
            caller,
        };
        let message = self.call(device, request).await?.messages.pop();
        Ok(message
            .filter(|it| it.client_id == item && !it.body.is_empty())
            .map(|it| it.body))
    }

    pub(super) async fn empty_log(&self, number: u64) -> Called {
        let sequence = self
            .call(number, |caller| OpenRequest {
                caller,
                after: 0,
                epoch: 0,
            })
            .await?
            .last_sequence;
        let Caller { user, device, session } = self.caller(number);
        self.call(number, |_| AcknowledgeRequest {
            user,
            device,
            session,
            sequence,
            epoch: 0,
        })
        .await
        .map(drop)
    }
}
