//! Tests gateways, the discovery service and the status page against a real node over loopback. The gateway-to-node
//! link can be cut while clients stay connected.

use std::{assert_matches, collections::BTreeMap, net::SocketAddr, time::Duration};

use firedrill_proto::chat::v1::{
    AcknowledgeRequest, Caller, Delivery, FenceRequest, GatewayAddress, GatewayStatusRequest, GatewayStatusResponse,
    GetStatusRequest, GetStatusResponse, OverrideKind, PresenceRequest, PublishRequest, RegistryBatch, Role,
    SendRequest, ServiceHealth, SetOverrideRequest, SubscribeRequest, gateway_client::GatewayClient,
    registry_client::RegistryClient, status_page_client::StatusPageClient, subscribe_event::Event,
};
use target_service::{
    client::{CallError, ChannelOptions, Client, DiscoveryServiceClient, GatewayPool, StreamEnd, Subscription},
    discovery::HealthRule,
    edge::{DiscoveryConfig, GatewayConfig, PageConfig, serve_discovery, serve_gateway, serve_page},
    env::Clock,
    node::{Protocols, Reason},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, tcp},
    sync::watch,
};

use crate::program::{RunningNode, client_of, single_node};

/// Generous timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(120);
const SHARDS: u32 = 2;

/// A TCP proxy that, while cut, holds back data and new connections.
struct Relay {
    address: SocketAddr,
    cut: watch::Sender<bool>,
}

impl Relay {
    async fn before(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (cut, is_cut) = watch::channel(false);
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(relay_connection(near, target, is_cut.clone()));
            }
        });
        Self { address, cut }
    }

    fn cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }
}

async fn relay_connection(near: TcpStream, target: SocketAddr, mut cut: watch::Receiver<bool>) {
    if cut.wait_for(|cut| !cut).await.is_err() {
        return;
    }
    let Ok(far) = TcpStream::connect(target).await else {
        return;
    };
    let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
    tokio::join!(
        copy_one_way(near_in, far_out, cut.clone()),
        copy_one_way(far_in, near_out, cut)
    );
}

async fn copy_one_way(mut from: tcp::OwnedReadHalf, mut to: tcp::OwnedWriteHalf, mut cut: watch::Receiver<bool>) {
    let mut bytes = [0; 4096];
    loop {
        let read = from.read(&mut bytes).await.unwrap_or(0);
        if cut.wait_for(|cut| !cut).await.is_err() || to.write_all(&bytes[..read]).await.is_err() || read == 0 {
            return;
        }
    }
}

struct Gateway {
    peer: SocketAddr,
    stop: watch::Sender<bool>,
    ended: tokio::task::JoinHandle<()>,
}

/// One node, a discovery service, a gateway in each of zones a and b, and a status page that bypasses the relay.
struct Rig {
    node: Option<RunningNode>,
    node_link: Relay,
    directory_address: String,
    directory: DiscoveryServiceClient,
    stop_directory: watch::Sender<bool>,
    gateways: BTreeMap<&'static str, Gateway>,
    page: String,
    clock: Clock,
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

impl Rig {
    /// Starts the rig and waits until it is healthy.
    async fn start(rule: HealthRule) -> Self {
        let rig = Self::start_with(rule, "", "").await;
        rig.wait_until_healthy().await;
        rig
    }

    /// Starts the rig with `settings` appended to the node's config and `gateway_settings` added to each gateway's.
    async fn start_with(rule: HealthRule, settings: &'static str, gateway_settings: &str) -> Self {
        let clock = Clock::system();
        let node = tokio::task::spawn_blocking(|| single_node(SHARDS, settings))
            .await
            .unwrap();
        let at = node.client_address();
        let node_link = Relay::before(at).await;

        let (server_socket, directory_at) = listener().await;
        let (stop_directory, stop) = watch::channel(false);
        let text = format!("listen = \"{directory_at}\"\nttl_ms = 200\nnegative_ttl_ms = 200\n");
        let (config, task_clock) = (DiscoveryConfig::parse(&text).unwrap(), clock.clone());
        tokio::spawn(async move {
            serve_discovery(server_socket.into(), &config, task_clock, stop)
                .await
                .unwrap()
        });

        let mut fronts = BTreeMap::new();
        for zone in ["a", "b"] {
            fronts.insert(zone, (listener().await, listener().await));
        }
        let peers: Vec<String> = fronts
            .iter()
            .map(|(zone, (_, (_, at)))| format!("gw-{zone} = \"{at}\""))
            .collect();
        let peers = peers.join("\n");
        let mut gateways = BTreeMap::new();
        for (zone, ((clients, client), (peer_listener, peer))) in fronts {
            let text = format!(
                "name = \"gw-{zone}\"\nzone = \"{zone}\"\nclient_listen = \"{client}\"\npeer_listen = \"{peer}\"\n\
                 directory = \"{directory_at}\"\nhealth_rule = \"{rule}\"\nprobe_ms = 50\nlease_ms = 2000\n\
                 silence_ms_max = 2000\nseed = 3\n{gateway_settings}registry = {{ round_ms = 10 }}\n\
                 [nodes]\n1 = \"{}\"\n[gateways]\n{peers}\n",
                node_link.address,
            );
            let (config, task_clock) = (GatewayConfig::parse(&text).unwrap(), clock.clone());
            let (stop, stops) = watch::channel(false);
            let ended = tokio::spawn(async move {
                serve_gateway(clients.into(), peer_listener.into(), &config, task_clock, stops)
                    .await
                    .unwrap();
            });
            gateways.insert(zone, Gateway { peer, stop, ended });
        }

        let (server_socket, page) = listener().await;
        let text = format!(
            "listen = \"{page}\"\nshards = {SHARDS}\nask_ms = 300\nfresh_ms = 6000\nhold_ms = 300\n\
             directory = \"{directory_at}\"\n[nodes]\n1 = \"{at}\"\n[gateways]\n{peers}\n",
        );
        let (config, task_clock) = (PageConfig::parse(&text).unwrap(), clock.clone());
        let (never, stop) = watch::channel(false);
        tokio::spawn(async move {
            serve_page(server_socket.into(), &config, None, task_clock, stop)
                .await
                .unwrap();
            drop(never);
        });
        Self {
            node: Some(node),
            node_link,
            directory: DiscoveryServiceClient::new(&directory_at.to_string(), Duration::from_secs(5)),
            directory_address: directory_at.to_string(),
            stop_directory,
            gateways,
            page: format!("http://{page}"),
            clock,
        }
    }

    fn gateway_pool(&self, zone: &str) -> GatewayPool {
        let directory = DiscoveryServiceClient::new(&self.directory_address, Duration::from_secs(5));
        let options = ChannelOptions {
            connect_timeout: Duration::from_secs(5),
            ..ChannelOptions::default()
        };
        GatewayPool::new(directory, zone, options, self.clock.clone())
    }

    async fn names(&self) -> Vec<String> {
        let answer = self.directory.resolve().await.unwrap();
        answer.endpoints.into_iter().map(|endpoint| endpoint.name).collect()
    }

    async fn gateway(&self, zone: &str) -> GatewayStatusResponse {
        let at = format!("http://{}", self.gateways[zone].peer);
        let mut gateway = GatewayClient::connect(at).await.unwrap();
        gateway
            .gateway_status(GatewayStatusRequest {})
            .await
            .unwrap()
            .into_inner()
    }

    async fn page_status(&self) -> GetStatusResponse {
        let mut page = StatusPageClient::connect(self.page.clone()).await.unwrap();
        page.get_status(GetStatusRequest {}).await.unwrap().into_inner()
    }

    /// Polls until `condition` holds, and panics after [`TIMEOUT`].
    async fn until(&self, what: &str, mut condition: impl AsyncFnMut(&Self) -> bool) {
        let ends = self.clock.now() + TIMEOUT;
        while !condition(self).await {
            assert!(
                self.clock.now() < ends,
                "timed out after {TIMEOUT:?} waiting until {what}"
            );
            self.clock.sleep(Duration::from_millis(20)).await;
        }
    }

    async fn until_listed(&self, gateways: usize) {
        let listed = async |rig: &Self| rig.names().await.len() == gateways;
        self.until(&format!("{gateways} gateways are listed"), listed).await;
    }

    async fn until_page_reports(&self, status: ServiceHealth) {
        let says = async |rig: &Self| rig.page_status().await.health() == status;
        self.until(&format!("the page says {status:?}"), says).await;
    }

    async fn until_page_names(&self, reason: &str) {
        let names = async |rig: &Self| rig.page_status().await.reasons.iter().any(|it| it.contains(reason));
        self.until(&format!("the page says `{reason}`"), names).await;
    }

    /// Returns whether the node reports that it leads all shards.
    async fn leads_all(&self) -> bool {
        let Some(node) = &self.node else { return false };
        let status = client_of(node.client_address()).status(1).await;
        status.is_ok_and(|it| it.shards.iter().all(|shard| shard.role() == Role::Leader))
    }

    /// Waits until both gateways are listed and the status page reports all clear.
    async fn wait_until_healthy(&self) {
        self.until("both gateways are listed and the page is all clear", async |rig| {
            rig.names().await.len() == 2 && rig.page_status().await.health() == ServiceHealth::AllClear
        })
        .await;
    }
}

struct TestUser {
    user: u64,
    session: u64,
    client: Client,
    endpoint: GatewayAddress,
    events: Subscription,
}

/// Signs up, opens a session and subscribes, all through one gateway.
async fn connect_user(gateway_pool: &GatewayPool, phone: &str) -> TestUser {
    let through = gateway_pool.endpoint(1).await.unwrap();
    let client = through
        .client
        .with_timeout(Duration::from_secs(20))
        .with_silence_max(TIMEOUT);
    client.refresh_routes().await.unwrap();
    let user = client.sign_up(phone).await.outcome.unwrap().user;
    let session = client.open_session(user, 1, 7).await.outcome.unwrap().session;
    let request = SubscribeRequest {
        user,
        device: 1,
        session,
        ..SubscribeRequest::default()
    };
    let events = client.subscribe(request).await.outcome.unwrap();
    TestUser {
        user,
        session,
        client,
        endpoint: through.endpoint,
        events,
    }
}

impl TestUser {
    async fn send(&self, to: u64, client_id: u64) -> Result<u64, CallError> {
        let request = SendRequest {
            sender: self.user,
            device: 1,
            session: self.session,
            recipient: to,
            client_id,
            body: b"hello".as_slice().into(),
            ..SendRequest::default()
        };
        self.client.call(request).await.outcome.map(|answer| answer.position)
    }

    /// Returns the next delivery, or why the stream ended.
    async fn next_delivery(&mut self) -> Result<Delivery, StreamEnd> {
        let next = async {
            loop {
                if let Event::Delivery(delivery) = self.events.next().await? {
                    return Ok(delivery);
                }
            }
        };
        tokio::time::timeout(TIMEOUT, next).await.expect("a delivery or an end")
    }

    /// Returns a presence request for the user's own devices.
    fn presence_request(&self) -> PresenceRequest {
        PresenceRequest {
            user: self.user,
            epoch: 0,
            caller: Some(Caller {
                user: self.user,
                device: 1,
                session: self.session,
            }),
        }
    }

    async fn presence_within(&self, timeout: Duration) -> Result<(), CallError> {
        let client = self.client.with_timeout(timeout);
        client.call(self.presence_request()).await.outcome.map(drop)
    }

    async fn acknowledge(&self, sequence: u64) {
        let request = AcknowledgeRequest {
            user: self.user,
            device: 1,
            session: self.session,
            sequence,
            ..AcknowledgeRequest::default()
        };
        self.client.call(request).await.outcome.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_use_local_gateway_until_it_stops_and_sessions_are_shared() {
    let mut rig = Rig::start(HealthRule::On).await;
    let gateway_pool = rig.gateway_pool("a");
    let mut ann = connect_user(&gateway_pool, "+4912345001").await;
    let mut bob = connect_user(&rig.gateway_pool("b"), "+4912345002").await;
    assert_eq!((&*ann.endpoint.name, &*bob.endpoint.name), ("gw-a", "gw-b"));

    assert_eq!(ann.send(bob.user, 1).await, Ok(1));
    let delivery = bob.next_delivery().await.unwrap();
    assert_eq!((delivery.sender, &delivery.body[..]), (ann.user, &b"hello"[..]));
    bob.acknowledge(delivery.sequence).await;
    assert_eq!(ann.next_delivery().await.unwrap().body, delivery.body);

    rig.until("each gateway's registry knows both sessions", async |rig| {
        let (a, b) = (rig.gateway("a").await, rig.gateway("b").await);
        let known = |status: &GatewayStatusResponse| {
            let registry = status.registry.unwrap();
            (
                status.sessions,
                registry.own_sessions,
                registry.sessions,
                registry.peers_up,
            )
        };
        known(&a) == (1, 1, 2, 1) && known(&b) == (1, 1, 2, 1)
    })
    .await;
    drop(bob);
    rig.until("the registry drops the closed session", async |rig| {
        rig.gateway("a").await.registry.unwrap().sessions == 1
    })
    .await;

    // Gateways reject admin calls, and the registry rejects unknown gateways.
    let fence = ann.client.call(FenceRequest::default()).await.outcome.unwrap_err();
    assert_matches!(&fence, CallError::Refused(refusal) if refusal.reason == Reason::Invalid);
    let mut registry = RegistryClient::connect(format!("http://{}", rig.gateways["a"].peer))
        .await
        .unwrap();
    let unknown = RegistryBatch {
        from: "gw-x".to_owned(),
        ..RegistryBatch::default()
    };
    let refused = registry.exchange(unknown).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);

    // A stopping gateway tells its clients, which fail over.
    let gateway = rig.gateways.remove("a").unwrap();
    gateway.stop.send_replace(true);
    let end = ann.next_delivery().await.unwrap_err();
    assert!(end.to_string().contains("stopping"), "{end}");
    tokio::time::timeout(TIMEOUT, gateway.ended).await.unwrap().unwrap();
    assert_eq!(rig.names().await, ["gw-b"]);
    rig.until("the client fails over to the other zone", async |_| {
        gateway_pool
            .endpoint(1)
            .await
            .is_ok_and(|through| through.endpoint.name == "gw-b")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_readmitted_gradually_after_outage() {
    // The ramp is so long that the test ends before this user is admitted.
    let rig = Rig::start_with(HealthRule::On, "", "admit_over_ms = 86400000\n").await;
    rig.wait_until_healthy().await;
    let ann = connect_user(&rig.gateway_pool("a"), "+4912345013").await;
    rig.node_link.cut(true);
    rig.until_listed(0).await;
    rig.node_link.cut(false);
    rig.until_listed(2).await;
    let rejection = ann.client.call(ann.presence_request()).await.outcome.unwrap_err();
    let CallError::Refused(refusal) = &rejection else {
        panic!("{rejection}")
    };
    assert_eq!(refusal.reason, Reason::Overloaded, "{rejection}");
    let after = rejection.retry_after().expect("the refusal has a retry delay");
    assert!(after <= Duration::from_secs(1), "{after:?}");
    // Route lookups bypass admission.
    ann.client.refresh_routes().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fail_static_keeps_endpoints_and_connections() {
    let rig = Rig::start(HealthRule::FailStatic).await;
    let gateway_pool = rig.gateway_pool("b");
    let mut ann = connect_user(&gateway_pool, "+4912345004").await;
    rig.node_link.cut(true);
    rig.until("the gateway reports the store as unreachable", async |rig| {
        rig.gateway("b").await.reaches_store == Some(false)
    })
    .await;
    // The stream ends with an explicit refusal, not a broken connection.
    let end = ann.next_delivery().await.unwrap_err();
    assert_matches!(&end, StreamEnd::Refused(CallError::Refused(why)) if why.reason == Reason::NoQuorum);
    let until_refused = async |_: &Rig| {
        let outcome = ann.presence_within(Duration::from_secs(5)).await;
        matches!(outcome, Err(CallError::Refused(refusal)) if refusal.reason == Reason::NoQuorum)
    };
    rig.until("calls are refused with NO_QUORUM", until_refused).await;
    assert_eq!(rig.names().await.len(), 2, "both gateways must stay listed");
    assert_eq!(gateway_pool.endpoint(1).await.unwrap().endpoint.name, "gw-b");

    rig.node_link.cut(false);
    rig.until("calls succeed again on the same connection", async |_| {
        ann.client.call(ann.presence_request()).await.outcome.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discovery_services_share_only_the_queue() {
    let (server_socket, at) = listener().await;
    let (_stops, stop) = watch::channel(false);
    let text = format!("listen = \"{at}\"\nanswers_per_second = 5\n[guests.shop]\nttl_ms = 70\n");
    let config = DiscoveryConfig::parse(&text).unwrap();
    let invalid = DiscoveryConfig::parse(&text.replace("= 70", "= 0"))
        .unwrap_err()
        .to_string();
    assert!(invalid.contains("guests.shop.ttl_ms is 0"), "{invalid}");
    tokio::spawn(async move {
        serve_discovery(server_socket.into(), &config, Clock::system(), stop)
            .await
            .unwrap()
    });
    let [own, shop, unknown] =
        ["", "shop", "bank"].map(|service| DiscoveryServiceClient::new(&at.to_string(), TIMEOUT).for_service(service));

    own.publish(publication("gw-1")).await.unwrap();
    shop.publish(publication("gw-1")).await.unwrap();
    own.withdraw("gw-1", 1).await.unwrap();
    let refused = unknown.publish(publication("gw-1")).await.unwrap_err().to_string();
    assert!(refused.contains("unknown service `bank`"), "{refused}");

    let clock = Clock::system();
    let began = clock.now();
    assert_eq!(own.resolve().await.unwrap().endpoints, []);
    let answer = shop.resolve().await.unwrap();
    assert_eq!((answer.endpoints.len(), answer.ttl_ms), (1, 70));
    assert!(
        clock.now() >= began + Duration::from_millis(200),
        "the second query must queue behind the first"
    );
    let counted = shop.status().await.unwrap();
    assert_eq!((counted.queries, counted.withdrawn), (1, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discovery_applies_overrides_and_rejects_old_incarnation() {
    let rig = Rig::start(HealthRule::FailStatic).await;
    let set_override = async |kind: OverrideKind, address: &str, duration_ms: u64| {
        let request = SetOverrideRequest {
            kind: kind.into(),
            address: address.to_owned(),
            duration_ms,
            ..SetOverrideRequest::default()
        };
        rig.directory.set_override(request).await
    };
    set_override(OverrideKind::Empty, "", 60_000).await.unwrap();
    assert!(rig.names().await.is_empty());
    set_override(OverrideKind::Poison, "127.0.0.1:1", 60_000).await.unwrap();
    let poisoned = rig.directory.resolve().await.unwrap();
    assert!(
        poisoned
            .endpoints
            .iter()
            .all(|endpoint| endpoint.address == "127.0.0.1:1")
    );
    // Nothing listens at the poisoned address, so the call is definitely not sent. The other endpoint is poisoned
    // too.
    let through = rig.gateway_pool("a").endpoint(1).await.unwrap();
    let outcome = through.client.refresh_routes().await;
    assert_matches!(outcome, Err(CallError::NotSent(_)));
    set_override(OverrideKind::None, "", 0).await.unwrap();
    assert_eq!(rig.names().await.len(), 2);
    assert!(set_override(OverrideKind::Empty, "", 0).await.is_err());
    assert!(set_override(OverrideKind::Poison, "", 1000).await.is_err());
    assert!(rig.directory.publish(publication("gw-a")).await.is_err());
    let status = rig.directory.status().await.unwrap();
    assert_eq!((status.live, status.refused), (2, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_rule_withdraws_gateways_and_status_page_tracks_the_outage() {
    let mut rig = Rig::start(HealthRule::On).await;
    let gateway_pool = rig.gateway_pool("a");
    let ann = connect_user(&gateway_pool, "+4912345006").await;
    rig.until("the page counts the session", async |rig| {
        let statement = rig.page_status().await;
        statement.health() == ServiceHealth::AllClear && statement.baseline_sessions == 1
    })
    .await;

    rig.node_link.cut(true);
    rig.until_page_reports(ServiceHealth::Down).await;
    rig.until_listed(0).await;
    let no_endpoint = async || matches!(gateway_pool.endpoint(1).await, Err(CallError::NotSent(_)));
    rig.until("clients have no endpoint", async |_| no_endpoint().await)
        .await;
    // The gateway still responds on an existing connection, but only with errors.
    let status = rig.gateway("a").await;
    assert_eq!((status.reaches_store, status.published), (Some(false), false));
    let refused = ann.presence_within(Duration::from_secs(1)).await;
    assert!(refused.is_err());

    rig.node_link.cut(false);
    rig.until_listed(2).await;
    rig.until("clients have an endpoint again", async |_| !no_endpoint().await)
        .await;
    rig.until("calls succeed again", async |_| {
        ann.client.call(ann.presence_request()).await.outcome.is_ok()
    })
    .await;
    rig.until("the outage ends", async |rig| {
        rig.page_status().await.health() != ServiceHealth::Down
    })
    .await;
    // All processes are healthy, but a previous session has not reconnected.
    drop(ann);
    rig.until("the session is gone", async |rig| rig.gateway("a").await.sessions == 0)
        .await;
    rig.until_page_names("0 of 1 sessions are connected").await;
    assert_ne!(rig.page_status().await.health(), ServiceHealth::AllClear);
    let back = connect_user(&rig.gateway_pool("a"), "+4912345006").await;
    rig.until_page_reports(ServiceHealth::AllClear).await;

    // The page keeps responding after everything that it monitors has died.
    drop(back);
    drop(rig.node.take());
    rig.stop_directory.send_replace(true);
    for gateway in std::mem::take(&mut rig.gateways).into_values() {
        gateway.ended.abort();
    }
    rig.until_page_reports(ServiceHealth::Down).await;
    rig.until_page_names("node n1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_forwards_each_callers_protocol_versions() {
    let rig = Rig::start_with(HealthRule::FailStatic, "[versions]\nbuild = \"2-bad\"\n", "").await;
    rig.until_listed(2).await;
    // This build cannot send, so the page never reports all clear. The test only needs a leader.
    rig.until("the node leads every shard", async |rig| rig.leads_all().await)
        .await;
    let mut ann = connect_user(&rig.gateway_pool("a"), "+4912345001").await;
    let to = ann.user + 1;
    let (broken, none_shared) = (Reason::BrokenBuild, Reason::UnsupportedVersion);
    let versions = |least, most| Protocols::new(least, most).unwrap();
    for (id, protocols, expected) in [
        (1, versions(1, 2), Err(broken)),
        (2, versions(2, 2), Err(broken)),
        (3, versions(3, 4), Err(none_shared)),
        (4, Protocols::FIRST, Ok(1)),
    ] {
        ann.client = ann.client.with_protocols(protocols);
        let sent = ann.send(to, id).await.map_err(|error| match error {
            CallError::Refused(refusal) => refusal.reason,
            other => panic!("{other}"),
        });
        assert_eq!(sent, expected, "{protocols}");
    }
    // What a gateway answers by itself is no exception.
    let refused = ann.client.with_protocols(versions(3, 4)).routes().await.unwrap_err();
    assert_matches!(&refused, CallError::Refused(refusal) if refusal.reason == none_shared);
}

/// Returns a registration of the first generation.
fn publication(name: &str) -> PublishRequest {
    let (name, zone, address) = (name.to_owned(), String::new(), "127.0.0.1:1".to_owned());
    PublishRequest {
        endpoint: Some(GatewayAddress { name, zone, address }),
        generation: 1,
        lease_ms: 60_000,
        healthy: true,
        ..PublishRequest::default()
    }
}
