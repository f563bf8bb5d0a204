//! Passes incoming calls through admission control and dispatches those that are admitted.

use chat_state::chat::validate;
use firedrill_proto::chat::v1::{
    AdmissionStatus, ClassStatus, OpenSessionRequest, RampLoginsRequest, RampLoginsResponse,
};

use crate::{
    admission::{Dequeued, Shed, ShedReason},
    replication::{replicas::Replicas, shard::Shard},
    serving::{
        answer::{Answer, Reason, Refusal},
        inbox::{Inbox, QueuedCall},
        ingress_state::Ingress,
        requests::Request,
        shard_map::ShardMap,
    },
    state::Node,
};

/// Maximum calls served at once, which bounds the size of one log sync.
const SERVED_MAX: usize = 1024;

impl Node {
    /// Accepts a call. Operator calls and calls for shards that this node does not lead bypass the queue.
    pub(crate) fn receive(&mut self, queued: QueuedCall, inbox: &Inbox) {
        let (_, class) = queued.request.name_and_class();
        let Some(class) = class.filter(|_| self.leads(&queued.request)) else {
            return self.call(queued, inbox);
        };
        // Apply the login limit first, so that a rejected login uses no capacity. A login that will fail anyway uses no
        // token.
        if let Request::OpenSession(login) = &queued.request
            && self.replicas.may_succeed(login, &self.shard_map)
            && let Err(refusal) = self
                .ingress
                .take_login_token(self.shard_map.routes.owner(login.user), &self.shard_map)
        {
            return self.ingress.refuse(queued.to, refusal);
        }
        let now = self.clock.now();
        for shed in self.ingress.admission.offer(class, queued.deadline, queued, now) {
            self.ingress.shed(shed, &self.replicas, &self.shard_map);
        }
        self.serve(inbox);
    }

    /// Dispatches the queued calls for which there is capacity.
    pub(crate) fn serve(&mut self, inbox: &Inbox) {
        for _ in 0..SERVED_MAX {
            match self.ingress.admission.next(self.clock.now()) {
                // Dispatching an expired call rejects it because of its deadline.
                Some(Dequeued::Serve(queued) | Dequeued::Expired(queued)) => self.call(queued, inbox),
                None => return,
            }
        }
    }

    /// Dispatches all queued calls during shutdown, so that their callers are redirected.
    pub(crate) fn drain_admission_queue(&mut self, inbox: &Inbox) {
        for queued in self.ingress.admission.drain() {
            self.call(queued, inbox);
        }
    }

    fn leads(&self, request: &Request) -> bool {
        let shard = self.replicas.shard_for(request, &self.shard_map);
        shard.is_some_and(|shard| shard.leader_term.is_some()) && !self.is_stopping()
    }
}

impl Ingress {
    fn shed(&mut self, shed: Shed<QueuedCall>, replicas: &Replicas, shard_map: &ShardMap) {
        let QueuedCall { request, to, .. } = shed.work;
        let shard = replicas.shard_for(&request, shard_map);
        self.refused += 1;
        // Opening the app must work under overload, so serve it from local state.
        if let (Request::Open(request), Some(shard)) = (&request, shard) {
            return shard.open_stale(request, to);
        }
        let class = shed.class.as_str();
        let message = match shed.reason {
            ShedReason::Full(work) => format!("the queue already holds {work:?} of work: shedding {class} calls"),
            ShedReason::TooLate(wait) => format!("the expected wait of {wait:?} exceeds the call's deadline"),
        };
        let refusal = match shard {
            Some(shard) => shard.refusal(Reason::Overloaded, message),
            None => Refusal::new(Reason::Overloaded, message),
        };
        to.refuse(refusal.with_retry_after(shed.retry_after));
    }

    /// Takes a token from the login limiter.
    fn take_login_token(&mut self, shard: u32, shard_map: &ShardMap) -> Answer<()> {
        if !self.config.protections.login_limit {
            return Ok(());
        }
        let now = self.clock.now();
        self.logins.take(now).map_err(|delay| {
            let message = format!(
                "logins on this node are currently limited to {:.1} per second",
                self.logins.rate(now)
            );
            Refusal {
                shard: Some(shard),
                epoch: shard_map.routes.epoch(),
                ..Refusal::new(Reason::Overloaded, message).with_retry_after(delay)
            }
        })
    }

    /// Starts an operator's login ramp, or restores the configured limit.
    pub(crate) fn ramp_logins(&mut self, request: &RampLoginsRequest) -> Answer<RampLoginsResponse> {
        if !self.config.protections.login_limit {
            let message = "logins are not limited on this node: protections.login_limit is off";
            return Err(Refusal::new(Reason::Invalid, message));
        }
        let now = self.clock.now();
        let per_second = self.logins.rate(now);
        let done = self.logins.apply_request(request, now);
        done.map_err(|error| Refusal::new(Reason::Invalid, error.to_string()))?;
        tracing::info!(
            request.from_per_second,
            request.to_per_second,
            request.over_ms,
            request.configured,
            "login ramp changed"
        );
        Ok(RampLoginsResponse {
            per_second,
            current: Some(self.logins.status(now)),
        })
    }

    /// Returns the admission control status.
    pub(crate) fn status(&self) -> AdmissionStatus {
        let (on, now) = (&self.config.protections, self.clock.now());
        let switches = [
            ("deadlines", on.deadlines),
            ("priorities", on.priorities),
            ("admission", on.admission),
            ("login_limit", on.login_limit),
            ("fanout", on.fanout),
        ];
        let classes = self.admission.counts().map(|(class, count, waiting)| ClassStatus {
            class: class.as_str().to_owned(),
            waiting: waiting as u64,
            served: count.served,
            shed: count.shed,
            expired: count.expired,
        });
        AdmissionStatus {
            per_second: self.config.capacity.per_second,
            queue_ms: u64::try_from(self.admission.work().as_millis()).unwrap_or(u64::MAX),
            classes: classes.collect(),
            logins_per_second: self.logins.rate(now),
            login_limit: on.login_limit.then(|| self.logins.status(now)),
            disabled_protections: switches.iter().filter(|it| !it.1).map(|it| it.0.to_owned()).collect(),
        }
    }
}

impl Replicas {
    fn shard_for(&self, request: &Request, shard_map: &ShardMap) -> Option<&Shard> {
        self.shards.get(&shard_map.routes.locate(request.routing_key()).ok()?.0)
    }

    /// Returns whether a login is well-formed and its account is known locally. Use this only to save tokens, not to
    /// reject: a new account may not be applied yet.
    fn may_succeed(&self, login: &OpenSessionRequest, shard_map: &ShardMap) -> bool {
        let shards = shard_map.routes.shards();
        let owner = shard_map.routes.owner(login.user);
        let Some(shard) = self.shards.get(&owner) else {
            return false;
        };
        // A database error will surface when the command is applied.
        let known = !matches!(shard.machine.devices(login.user), Ok(None));
        known && validate::open_session(login.user, login.device, owner, shards).is_ok()
    }
}
