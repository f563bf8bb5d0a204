//! One connection through a link: waits out a cut, connects upstream, relays bytes and propagates the close or reset.

use std::{net::SocketAddr, time::Duration};

use firedrill_core::base::{RngStreams, RunClock};
use socket2::SockRef;
use tokio::{io::Interest, net::TcpStream, sync::watch};

use super::{
    half::Half,
    pump::{ConnState, End, Pump},
};
use crate::{Count, Effect, connect::Dialer, socket_owner::is_open};

/// Timeout for connecting upstream. It expires if a cut lies between a relay and its node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A handshake that takes this long has lost a SYN.
const SLOW_HANDSHAKE: Duration = Duration::from_secs(1);

/// Gets the time at which the proxy began to connect to the node, and whether that failed.
pub(super) type OnDialled = dyn Fn(firedrill_core::base::Nanos, bool) + Send + Sync;

/// The parts of a link that a connection uses.
pub(super) struct Context<'a> {
    pub(super) halves: &'a [Half; 2],
    pub(super) upstream: SocketAddr,
    pub(super) dialer: &'a Dialer,
    pub(super) on_dialled: Option<&'a OnDialled>,
    /// Whether the harness made the connection, so that it does not count as traffic.
    pub(super) is_probe: bool,
    pub(super) clock: RunClock,
    pub(super) streams: RngStreams,
    /// The link name and connection number, used to name the connection's random streams.
    pub(super) name: String,
}

/// Relays an accepted connection until it ends. A change of `resets` resets the connection.
pub(super) async fn serve(client: TcpStream, context: Context<'_>, mut resets: watch::Receiver<u64>) {
    for half in context.halves.iter().filter(|_| !context.is_probe) {
        let effects = Effect::of(&half.rule()).filter(|it| matches!(it, Effect::Blocked | Effect::Delayed));
        effects.for_each(|effect| half.count(effect, Count::connections(1)));
    }
    let was_cut = tokio::select! {
        biased;
        _ = resets.changed() => return reset(&client),
        was_cut = wait_for_handshake(&context) => was_cut,
    };
    // On a real network, a client that gave up during a cut would never have connected.
    if was_cut && gave_up(&client).await {
        return reset(&client);
    }
    let began = context.clock.now();
    let dialled = dial(&context).await;
    context.on_dialled.inspect(|record| record(began, dialled.is_none()));
    let Some(upstream) = dialled else {
        return reset(&client);
    };
    // A relay meets a cut in its own handshake instead.
    if context.clock.now().since(began) >= SLOW_HANDSHAKE && gave_up(&client).await {
        reset(&upstream);
        return reset(&client);
    }
    let _ = client.set_nodelay(true);
    let _ = upstream.set_nodelay(true);
    let conn = watch::Sender::new(ConnState::default());
    let pump = |half: usize| Pump {
        half,
        from: if half == 0 { &client } else { &upstream },
        to: if half == 0 { &upstream } else { &client },
        rules: context.halves[half].subscribe(),
        conn: &conn,
        clock: context.clock,
        rng: context.streams.stream(&format!("link:{}:{half}", context.name)),
        link: &context.halves[half],
        reverse: &context.halves[1 - half],
        is_probe: context.is_probe,
    };
    let end = tokio::select! {
        biased;
        _ = resets.changed() => End::Reset,
        end = pump(0).run() => end,
        end = pump(1).run() => end,
    };
    if end == End::Reset {
        reset(&client);
        reset(&upstream);
    }
}

/// Simulates the handshake, which needs both directions: waits while either is cut, then for the round-trip delay.
/// Returns whether it waited for a cut.
async fn wait_for_handshake(context: &Context<'_>) -> bool {
    let mut was_cut = false;
    let mut rules = context.halves.each_ref().map(Half::subscribe);
    loop {
        let [forward, backward] = rules.each_mut().map(|rule| *rule.borrow_and_update());
        if !forward.cut && !backward.cut {
            let round_trip = forward.delay + backward.delay;
            if !round_trip.is_zero() {
                context.clock.sleep(round_trip).await;
            }
            return was_cut;
        }
        was_cut = true;
        let [forward, backward] = &mut rules;
        tokio::select! {
            biased;
            changed = forward.changed() => if changed.is_err() { return true },
            changed = backward.changed() => if changed.is_err() { return true },
        }
    }
}

/// Returns whether the client has closed or reset its socket.
async fn gave_up(client: &TcpStream) -> bool {
    let closed = tokio::select! {
        biased;
        ready = client.ready(Interest::READABLE) => ready.map_or(true, |ready| ready.is_read_closed()),
        () = std::future::ready(()) => false,
    };
    // A half-close sends the same FIN as a close, but the client keeps its socket to read the response.
    closed && !matches!((client.peer_addr(), client.local_addr()), (Ok(far), Ok(near)) if is_open(far, near))
}

async fn dial(context: &Context<'_>) -> Option<TcpStream> {
    tokio::select! {
        biased;
        dialled = context.dialer.connect(context.upstream) => dialled.ok(),
        () = context.clock.sleep(CONNECT_TIMEOUT) => None,
    }
}

/// Makes a later close of `stream` send a reset.
pub(super) fn reset(stream: &TcpStream) {
    // Errors are ignored, because a closed socket needs no reset.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
