//! The load: a few users send messages to each other, so that the replicas have entries to agree on.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use chat_node::{Answer, Call, ClientApi as _, NodeHandle};
use chat_state::{chat::ids, env::Clock};
use firedrill_proto::chat::v1::{OpenSessionRequest, SendRequest, SignUpRequest};
use rand::{RngExt as _, seq::IndexedRandom as _};
use rand_chacha::ChaCha8Rng;

use crate::{Violation, net::Network, trace::Trace};

/// How long a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_millis(800);

/// State shared by the clients and the cluster.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) net: Network,
    pub(crate) clock: Clock,
    pub(crate) trace: Trace,
    pub(crate) violations: Rc<RefCell<Vec<Violation>>>,
    /// Users that can receive messages.
    pub(crate) users: Rc<RefCell<Vec<u64>>>,
    /// Whether new sends are started.
    pub(crate) load_running: Rc<Cell<bool>>,
    pub(crate) nodes: u64,
    pub(crate) shards: u32,
}

impl World {
    pub(crate) fn violation(&self, check: &'static str, what: String) {
        crate::report(&mut self.violations.borrow_mut(), check, what);
    }
}

/// Signs a user up and sends messages until the load stops. Returns the number of acknowledged sends.
pub(crate) async fn run_user(world: World, number: u32, mut rng: ChaCha8Rng) -> usize {
    let phone = format!("10000{number:03}");
    let Ok(home) = ids::phone_shard(&phone, world.shards) else {
        return 0;
    };
    let request = SignUpRequest {
        phone,
        ..SignUpRequest::default()
    };
    let sign_up = async |node: NodeHandle, call| node.sign_up(request.clone(), call).await;
    let account = retry(&world, &mut rng, home, sign_up).await;
    let request = OpenSessionRequest {
        user: account.user,
        device: 1,
        client_nonce: 1,
        credential: account.credential,
        ..OpenSessionRequest::default()
    };
    let open = async |node: NodeHandle, call| node.open_session(request, call).await;
    let opened = retry(&world, &mut rng, ids::owner(account.user, world.shards), open).await;
    world.users.borrow_mut().push(account.user);

    let mut acknowledged = 0;
    while world.load_running.get() {
        world
            .clock
            .sleep(Duration::from_millis(rng.random_range(10..100)))
            .await;
        let recipient = world.users.borrow().choose(&mut rng).copied();
        let Some(recipient) = recipient.filter(|it| *it != account.user) else {
            continue;
        };
        let request = SendRequest {
            sender: account.user,
            device: 1,
            session: opened.session,
            recipient,
            client_id: acknowledged as u64 + 1,
            body: bytes::Bytes::from_static(b"hello"),
            ..SendRequest::default()
        };
        let conversation = ids::conversation_id(account.user, recipient);
        let home = world.net.owners(|owners| owners.home(conversation));
        let send = async |node: NodeHandle, call| node.send(request.clone(), call).await;
        let position = retry(&world, &mut rng, home, send).await.position;
        world.trace.event(format_args!("{conversation:x} has {position}"));
        acknowledged += 1;
    }
    acknowledged
}

/// Calls random nodes, and follows their redirects, until one serves the request. The liveness deadline bounds this.
async fn retry<T>(
    world: &World,
    rng: &mut ChaCha8Rng,
    shard: u32,
    request: impl AsyncFn(NodeHandle, Call) -> Answer<T>,
) -> T {
    let mut leader = None;
    loop {
        world.clock.sleep(Duration::from_millis(rng.random_range(1..20))).await;
        let node = leader.take().unwrap_or_else(|| rng.random_range(1..=world.nodes));
        let Some(handle) = world.net.handle(node) else { continue };
        let tenure = world.net.owners(|owners| owners.tenure(shard, node));
        match request(handle, Call::with_timeout(CALL_TIMEOUT)).await {
            Ok(response) => {
                world
                    .net
                    .owners(|owners| owners.check_response(shard, node, tenure, "a write"));
                return response;
            }
            Err(refusal) => leader = refusal.leader.filter(|it| *it != node),
        }
    }
}
