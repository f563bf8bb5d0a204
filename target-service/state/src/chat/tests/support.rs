//! Test helpers: a machine driven one command at a time.

use firedrill_proto::chat::v1::{
    AcceptOutboxCommand, AcknowledgeCommand, Command, FenceCommand, OpenSessionCommand, OpenSessionResponse,
    SendCommand, SendResponse, SetVersionCommand, SignUpCommand, SignUpResponse, TrimOutboxCommand,
    command::Command as Kind,
};
use redb::{Database, backends::InMemoryBackend};

use crate::chat::{Applied, Committed, Machine, Refused, Reply, Settings};

/// A user, a device and its session.
pub(in crate::chat) type Client = (u64, u32, u64);

pub(super) fn memory() -> Database {
    Database::builder().create_with_backend(InMemoryBackend::new()).unwrap()
}

/// Builds a command at log time `time_ms`.
pub(super) fn at(time_ms: u64, kind: Kind) -> Command {
    Command {
        time_ms,
        proposer: 1,
        ticket: 7,
        command: Some(kind),
    }
}

/// One shard and the log it has applied.
pub(in crate::chat) struct Shard {
    pub(in crate::chat) machine: Machine,
    pub(super) time_ms: u64,
    pub(super) log: Vec<Committed>,
}

impl Shard {
    pub(in crate::chat) fn alone() -> Self {
        Self::with(0, 1, Settings::default())
    }

    pub(super) fn at_version(version: u32) -> Self {
        let mut shard = Self::alone();
        shard.upgrade(version);
        shard
    }

    pub(super) fn configured(change: fn(&mut Settings)) -> Self {
        let mut settings = Settings::default();
        change(&mut settings);
        Self::with(0, 1, settings)
    }

    pub(super) fn with(shard: u32, shards: u32, settings: Settings) -> Self {
        Self {
            machine: Machine::open_with(memory(), shard, shards, settings).unwrap(),
            time_ms: 1000,
            log: Vec::new(),
        }
    }

    pub(super) fn apply(&mut self, kind: Kind) -> Applied {
        let entry = Committed {
            index: self.machine.applied().0 + 1,
            term: 1,
            command: Some(at(self.time_ms, kind)),
        };
        self.log.push(entry.clone());
        self.machine.apply(&[entry]).unwrap()
    }

    pub(super) fn run(&mut self, kind: Kind) -> Reply {
        let applied = self.apply(kind);
        assert_eq!(applied.outcomes.len(), 1);
        assert_eq!((applied.outcomes[0].proposer, applied.outcomes[0].ticket), (1, 7));
        applied.outcomes[0].reply.clone()
    }

    pub(super) fn upgrade(&mut self, version: u32) {
        self.run(Kind::SetVersion(SetVersionCommand { version }));
    }

    /// Runs a command that must be refused.
    #[track_caller]
    pub(super) fn refused(&mut self, kind: Kind) -> Refused {
        match self.run(kind) {
            Reply::Refused(refused) => refused,
            other => panic!("{other:?}"),
        }
    }

    /// Runs a send that must succeed. Returns its position and whether it was a repeat.
    #[track_caller]
    pub(super) fn sent(&mut self, kind: Kind) -> (u64, bool) {
        match self.run(kind) {
            Reply::Sent(SendResponse { position, repeated, .. }) => (position, repeated),
            other => panic!("{other:?}"),
        }
    }

    /// Signs up `N` users with one device each.
    pub(in crate::chat) fn clients<const N: usize>(&mut self) -> [Client; N] {
        std::array::from_fn(|n| {
            let user = self.user(&format!("555000{n}"));
            (user, 1, self.session(user, 1, 1))
        })
    }

    pub(super) fn user(&mut self, phone: &str) -> u64 {
        match self.run(sign_up(phone)) {
            Reply::SignedUp(SignUpResponse { user, .. }) => user,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn session(&mut self, user: u64, device: u32, nonce: u64) -> u64 {
        match self.run(open(user, device, nonce)) {
            Reply::Opened(OpenSessionResponse { session, .. }) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Delivers the shard's outbox to itself.
    pub(super) fn pump(&mut self) -> Reply {
        let after = self.machine.accepted_through(0).unwrap();
        let items = self.machine.outbox_pending(0, after, 1000).unwrap();
        let reply = self.run(Kind::AcceptOutbox(AcceptOutboxCommand { from_shard: 0, items }));
        let Reply::Accepted { through, .. } = reply else {
            panic!("{reply:?}");
        };
        self.run(trim(0, through));
        reply
    }

    /// Returns a device's pending deliveries as (sequence, client id, body).
    pub(super) fn deliveries(&self, user: u64, device: u32) -> Vec<(u64, u64, Vec<u8>)> {
        let pending = self.machine.deliveries(user, device, 0, 1000).unwrap();
        pending
            .into_iter()
            .map(|it| (it.sequence, it.client_id, it.body.to_vec()))
            .collect()
    }
}

pub(super) fn sign_up(phone: &str) -> Kind {
    Kind::SignUp(SignUpCommand {
        phone: phone.into(),
        ..SignUpCommand::default()
    })
}

pub(super) fn open(user: u64, device: u32, client_nonce: u64) -> Kind {
    Kind::OpenSession(OpenSessionCommand {
        user,
        device,
        client_nonce,
    })
}

pub(super) fn send(from: (u64, u32, u64), recipient: u64, client_id: u64, body: &str) -> Kind {
    Kind::Send(SendCommand {
        sender: from.0,
        device: from.1,
        session: from.2,
        recipient,
        client_id,
        body: body.as_bytes().to_vec().into(),
        group: 0,
        newest_session: 0,
        expires_ms: 0,
    })
}

pub(super) fn acknowledge(device: (u64, u32, u64), sequence: u64) -> Kind {
    Kind::Acknowledge(AcknowledgeCommand {
        user: device.0,
        device: device.1,
        session: device.2,
        sequence,
    })
}

pub(super) fn trim(to_shard: u32, through: u64) -> Kind {
    Kind::TrimOutbox(TrimOutboxCommand { to_shard, through })
}

pub(super) fn fence(sessions: &[u64]) -> Kind {
    Kind::Fence(FenceCommand {
        sessions: sessions.to_vec(),
    })
}
