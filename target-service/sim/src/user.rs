//! Simulated users. Each signs up, opens sessions on two devices and reads both streams. The first device sends direct
//! messages and the second runs [`group_workload`]. A send is retried with the same client id until it succeeds.

use std::{collections::BTreeMap, time::Duration};

use chat_node::{Call, ClientApi as _, NodeHandle, Subscription};
use chat_state::chat::ids;
use firedrill_proto::chat::v1::{
    AcknowledgeRequest, Caller as WireCaller, OpenRequest, OpenSessionRequest, RequestCodeRequest, SendRequest,
    SignUpRequest, SignUpResponse, SubscribeRequest, subscribe_event::Event,
};
use rand::{RngExt as _, seq::IndexedRandom as _};
use tokio::task::JoinSet;

use crate::{
    client::{AttemptError, Caller, EPOCH, Home, World},
    group_workload::{self, GroupWorkload},
    login_workload::LoginWorkload,
    records::{Device, MessageKey, body},
};

/// How long a device waits for a stream event. The service sends a heartbeat every second.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// Devices per user.
const DEVICES: u32 = 2;

/// Runs one user until its devices stop sending. The stream readers are separate tasks and keep running.
pub(crate) async fn run_user(world: World, number: u32, streams: chat_state::env::Streams) {
    let Some(phone) = world.phones.get(number as usize).cloned() else {
        return;
    };
    let mut caller = Caller::new(world.clone(), streams.stream(&format!("person {number}")));
    let Ok(home) = ids::phone_shard(&phone, world.shards) else {
        return;
    };
    let code = match world.small_limits {
        true => {
            let request = RequestCodeRequest {
                phone: phone.clone(),
                epoch: EPOCH,
            };
            let ask = async |node: NodeHandle, call: Call, _: u64| node.request_code(request.clone(), call).await;
            caller.retry_until_ok(home, "request a code", ask).await.code
        }
        false => String::new(),
    };
    let request = SignUpRequest {
        phone: phone.clone(),
        epoch: EPOCH,
        code,
    };
    let (mut user, mut credential) = (0, 0);
    // Sign up twice: both responses must be the same.
    for _ in 0..2 {
        let sign_up = async |node: NodeHandle, call: Call, _: u64| node.sign_up(request.clone(), call).await;
        SignUpResponse { user, credential, .. } = caller.retry_until_ok(home, "sign up", sign_up).await;
        world.records.borrow_mut().signed_up(&phone, user);
    }
    let account = ids::owner(user, world.shards);
    let mut senders = Vec::new();
    for device in 1..=DEVICES {
        let request = OpenSessionRequest {
            user,
            device,
            epoch: EPOCH,
            client_nonce: u64::from(number) + 1,
            credential,
        };
        let open = async |node: NodeHandle, call: Call, epoch: u64| {
            node.open_session(OpenSessionRequest { epoch, ..request }, call).await
        };
        let opened = caller.retry_until_ok(account, "open session", open).await;
        let now = world.clock.now();
        world.records.borrow_mut().opened((user, device), opened.session, now);
        let name = format!("stream {number}/{device}");
        let reader = Caller::new(world.clone(), streams.stream(&name));
        let stream = read_stream(reader, (user, device), opened.session);
        world.readers.borrow_mut().spawn_local(stream);
        senders.push((device, opened.session));
    }
    world.users.borrow_mut().push(user);
    let mut tasks = JoinSet::new();
    for (device, session) in senders {
        let sender = Caller::new(world.clone(), streams.stream(&format!("sender {number}/{device}")));
        if device == group_workload::DEVICE {
            tasks.spawn_local(GroupWorkload::new(sender, user, session).run());
        } else {
            tasks.spawn_local(send_all(sender, (user, device), session));
        }
    }
    let visitor = Caller::new(world.clone(), streams.stream(&format!("visitor {number}")));
    tasks.spawn_local(LoginWorkload::new(visitor, user, credential).run());
    while tasks.join_next().await.is_some() {}
}

async fn send_all(mut caller: Caller, device: Device, session: u64) {
    let world = caller.world();
    let mut client_id = 0;
    while world.load_running.get() {
        caller.pause(10..400).await;
        let others: Vec<u64> = world
            .users
            .borrow()
            .iter()
            .copied()
            .filter(|u| *u != device.0)
            .collect();
        let Some(&recipient) = others.choose(&mut caller.rng) else {
            continue;
        };
        client_id += 1;
        let key = MessageKey {
            sender: device.0,
            device: device.1,
            client_id,
        };
        let request = SendRequest {
            sender: device.0,
            device: device.1,
            session,
            recipient,
            client_id,
            body: body(key, recipient),
            epoch: EPOCH,
            timeout_ms: 0,
            group: 0,
        };
        world
            .records
            .borrow_mut()
            .record_attempt(key, recipient, 0, world.clock.now());
        let home = Home::Conversation(ids::conversation_id(device.0, recipient));
        let send = async |node: NodeHandle, call: Call, epoch: u64| {
            let request = SendRequest {
                epoch,
                ..request.clone()
            };
            node.send(request, call).await
        };
        let response = caller.retry_until_ok(home, "send", send).await;
        world.trace.event(format_args!(
            "{key:?} at {} of {:x}",
            response.position, response.conversation
        ));
        world
            .records
            .borrow_mut()
            .acknowledged(key, response.conversation, response.position);
    }
}

/// Reads a device's stream forever, resubscribing from its cursor whenever the stream ends.
async fn read_stream(mut caller: Caller, device: Device, session: u64) {
    let world = caller.world();
    let account = ids::owner(device.0, world.shards);
    loop {
        let after = world.records.borrow().last_sequence(device);
        let request = SubscribeRequest {
            user: device.0,
            device: device.1,
            session,
            after,
            incarnation: u64::from(after > 0),
            epoch: EPOCH,
        };
        let subscribe = async |node: NodeHandle, call: Call, epoch: u64| {
            node.subscribe(SubscribeRequest { epoch, ..request }, call).await
        };
        // A message is queued for both devices atomically, so this device must get everything that the other has
        // received.
        let other = (device.0, DEVICES + 1 - device.1);
        let expected = world.records.borrow().furthest(other);
        let stream = match world.small_limits {
            true => caller.retry_until_decided(account, "subscribe", subscribe).await,
            false => Ok(caller.retry_until_ok(account, "subscribe", subscribe).await),
        };
        let Ok(stream) = stream else {
            resync(&mut caller, device, session).await;
            continue;
        };
        consume_stream(&mut caller, stream, (device, session), &expected).await;
        caller.pause(1..40).await;
    }
}

/// Resynchronizes a device that fell behind: fetches its conversations and continues from the returned cursor.
async fn resync(caller: &mut Caller, device: Device, session: u64) {
    let world = caller.world();
    let request = OpenRequest {
        caller: Some(WireCaller {
            user: device.0,
            device: device.1,
            session,
        }),
        after: 0,
        epoch: EPOCH,
    };
    let sync = async |node: NodeHandle, call: Call, _: u64| node.sync(request, call).await;
    let account = ids::owner(device.0, world.shards);
    let page = caller.retry_until_ok(account, "resync", sync).await;
    world
        .trace
        .event(format_args!("{device:?} resumes from {}", page.last_sequence));
    world.records.borrow_mut().record_resync(device, &page);
}

async fn consume_stream(
    caller: &mut Caller,
    mut stream: Subscription,
    (device, session): (Device, u64),
    expected: &BTreeMap<u64, u64>,
) {
    let world = caller.world();
    let account = ids::owner(device.0, world.shards);
    // Stop when the stream ends or stays idle for too long.
    while let Ok(Some(event)) = tokio::time::timeout(STREAM_IDLE_TIMEOUT, stream.recv()).await {
        match event.map(|event| event.event) {
            Ok(Some(Event::Delivery(delivery))) => {
                world
                    .trace
                    .event(format_args!("{device:?} received {}", delivery.sequence));
                let sequence = delivery.sequence;
                world.records.borrow_mut().delivered(device, delivery);
                if caller.rng.random_bool(0.2) {
                    acknowledge(caller, (device, session), sequence).await;
                }
            }
            Ok(Some(Event::Position(position))) => {
                world.records.borrow_mut().position(device, &position, expected);
                // With small logs, a device that never acknowledges its last entry blocks deliveries to its user.
                if world.small_limits {
                    let received = world.records.borrow().last_sequence(device);
                    acknowledge(caller, (device, session), received).await;
                }
            }
            Ok(Some(Event::Notice(notice))) => world.records.borrow_mut().record_notice(device, &notice),
            Ok(None) => {}
            Err(refusal) => {
                caller.redirect(account, refusal.leader);
                return;
            }
        }
    }
}

/// Acknowledges `sequence` without retrying. The next acknowledgement covers a lost one.
async fn acknowledge(caller: &mut Caller, (device, session): (Device, u64), sequence: u64) {
    let world = caller.world();
    let request = AcknowledgeRequest {
        user: device.0,
        device: device.1,
        session,
        sequence,
        epoch: EPOCH,
    };
    let acknowledge = async |node: NodeHandle, call: Call, epoch: u64| {
        node.acknowledge(AcknowledgeRequest { epoch, ..request }, call).await
    };
    let account = ids::owner(device.0, world.shards);
    if let Err(AttemptError::Refused(refusal)) = caller.attempt(account, acknowledge).await {
        world
            .trace
            .event(format_args!("{device:?} refused: {:?}", refusal.reason));
    }
}
