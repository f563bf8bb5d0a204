//! A transport that loses, duplicates and reorders single messages, which a fault on a TCP connection cannot do.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use firedrill_proto::chat::v1::PeerMessage;
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;

use super::transport::Transport;

/// Disturbs a share of the messages of another transport. Each of them is dropped, delayed until after the next batch
/// to its peer, or sent both now and then.
#[derive(Debug)]
pub struct UnreliableTransport<T> {
    inner: T,
    percent: u32,
    /// The random source, and the messages of the last batch that are delayed, by peer.
    state: Mutex<(ChaCha8Rng, BTreeMap<u64, Vec<PeerMessage>>)>,
}

impl<T> UnreliableTransport<T> {
    /// Disturbs `percent` of the messages sent through `inner`.
    pub const fn new(inner: T, percent: u32, rng: ChaCha8Rng) -> Self {
        Self {
            inner,
            percent,
            state: Mutex::new((rng, BTreeMap::new())),
        }
    }
}

impl<T: Transport> Transport for UnreliableTransport<T> {
    fn send(&self, to: u64, messages: Vec<PeerMessage>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let (rng, delayed) = &mut *state;
        let (mut now, mut later) = (Vec::new(), Vec::new());
        for message in messages {
            if rng.random_range(0..100) >= self.percent {
                now.push(message);
                continue;
            }
            let (is_sent_now, is_sent_later) = [(false, false), (false, true), (true, true)][rng.random_range(0..3)];
            now.extend(is_sent_now.then(|| message.clone()));
            later.extend(is_sent_later.then_some(message));
        }
        now.extend(delayed.insert(to, later).into_iter().flatten());
        if !now.is_empty() {
            self.inner.send(to, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Streams;

    impl Transport for Mutex<Vec<u32>> {
        fn send(&self, _: u64, messages: Vec<PeerMessage>) {
            self.lock().unwrap().extend(messages.iter().map(|it| it.shard));
        }
    }

    #[test]
    fn loses_duplicates_and_reorders_its_share() {
        let transport = UnreliableTransport::new(Mutex::new(Vec::new()), 30, Streams::new(1).stream("faults"));
        for shard in 0..1000 {
            transport.send(
                2,
                vec![PeerMessage {
                    shard,
                    ..PeerMessage::default()
                }],
            );
        }
        let sent = transport.inner.into_inner().unwrap();
        let arrived = |times| {
            (0..1000)
                .filter(|n| sent.iter().filter(|it| *it == n).count() == times)
                .count()
        };
        let overtaken = sent.array_windows().filter(|[a, b]| a > b).count();
        assert!((70..130).contains(&arrived(0)) && (70..130).contains(&arrived(2)));
        assert!(overtaken > 100, "{overtaken}");
    }
}
