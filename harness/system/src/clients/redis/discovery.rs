//! Finds the primary by asking the sentinels.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use firedrill_core::base::lock;
use redis::Value;
use tokio::task::JoinSet;

use super::pool::Pool;
use crate::clients::ClientNode;

/// Timeout for asking one node which node is the primary.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);
/// The wait for the other sentinels once most have answered. Waiting longer for a frozen one would add to the outage.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Discovery {
    /// Whether each node that has ever answered is a sentinel, by its index.
    is_sentinel: Mutex<BTreeMap<usize, bool>>,
}

/// What one sentinel says about the primary. The greatest view is the most recent.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct View {
    epoch: u64,
    /// A sentinel that runs a failover already has the new epoch, but still the old address.
    is_settled: bool,
    primary: SocketAddr,
}

enum Answer {
    Sentinel(Option<View>),
    Data { is_primary: bool },
}

impl Discovery {
    /// Returns the index of the primary in the newest view of all sentinels, because one that is cut off from the others
    /// names an old primary. If no sentinel answers, returns the first node whose role is master.
    pub(super) async fn find_primary(&self, nodes: &[ClientNode], pool: &Arc<Pool>) -> Option<usize> {
        let known = lock(&self.is_sentinel).clone();
        // Known data nodes come last, because waiting for a frozen one would add to the measured outage.
        let (data, others): (Vec<_>, Vec<_>) = (0..nodes.len()).partition(|index| known.get(index) == Some(&false));
        let (mut views, mut claims) = (Vec::new(), Vec::new());
        for round in [others, data] {
            let mut requests = JoinSet::new();
            for index in round {
                let (pool, address) = (Arc::clone(pool), nodes[index].address);
                requests.spawn(async move {
                    let answer = tokio::time::timeout(LOOKUP_TIMEOUT, ask(&pool, address)).await;
                    Some((index, answer.ok()??))
                });
            }
            let asked = requests.len();
            loop {
                let has_majority = 2 * views.len() > asked;
                let wait = if has_majority { STRAGGLER_TIMEOUT } else { Duration::MAX };
                let Ok(Some(joined)) = tokio::time::timeout(wait, requests.join_next()).await else {
                    break;
                };
                let Ok(Some((index, answer))) = joined else { continue };
                lock(&self.is_sentinel).insert(index, matches!(answer, Answer::Sentinel(_)));
                match answer {
                    Answer::Sentinel(view) => views.push(view),
                    Answer::Data { is_primary } => claims.extend(is_primary.then_some(index)),
                }
            }
            if let Some(newest) = views.iter().max() {
                let primary = newest.as_ref()?.primary;
                return nodes.iter().position(|node| node.peer_address == Some(primary));
            }
        }
        claims.into_iter().min()
    }
}

async fn ask(pool: &Pool, address: SocketAddr) -> Option<Answer> {
    if let Value::Array(primaries) = pool.call(address, &[b"SENTINEL", b"MASTERS"]).await.ok()? {
        return Some(Answer::Sentinel(primaries.first().and_then(view)));
    }
    let Value::Array(role) = pool.call(address, &[b"ROLE"]).await.ok()? else {
        return None;
    };
    let is_primary = role.first().and_then(text) == Some("master");
    Some(Answer::Data { is_primary })
}

/// Parses a sentinel's description of a primary, a list of alternating names and values.
fn view(primary: &Value) -> Option<View> {
    let Value::Array(fields) = primary else { return None };
    let value = |name: &str| {
        let [_, value] = fields.as_chunks().0.iter().find(|[key, _]| text(key) == Some(name))?;
        text(value)
    };
    Some(View {
        epoch: value("config-epoch")?.parse().ok()?,
        is_settled: !value("flags")?.contains("failover_in_progress"),
        primary: SocketAddr::new(value("ip")?.parse().ok()?, value("port")?.parse().ok()?),
    })
}

pub(super) fn text(reply: &Value) -> Option<&str> {
    match reply {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Starts a sentinel that names the node with peer port `primary`. Its own peer port is `port`.
    async fn sentinel(port: u16, primary: u16, epoch: u64, flags: &str) -> ClientNode {
        let fields = format!("ip 127.0.0.1 port {primary} flags {flags} config-epoch {epoch}");
        let fields = redis::Cmd::new()
            .arg(Vec::from_iter(fields.split(' ')))
            .get_packed_command();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 64]).await.unwrap() > 0);
            stream.write_all(&[b"*1\r\n", &fields[..]].concat()).await.unwrap();
        });
        ClientNode {
            name: port.to_string(),
            address,
            peer_address: Some(([127, 0, 0, 1], port).into()),
            tls: None,
        }
    }

    #[tokio::test]
    async fn newest_settled_view_names_the_primary() {
        let nodes = [
            sentinel(1, 3, 4, "master").await,
            sentinel(2, 3, 5, "master,failover_in_progress").await,
            sentinel(3, 2, 5, "master").await,
        ];
        let found = Discovery::default().find_primary(&nodes, &Arc::default()).await;
        assert_eq!(found, Some(1));
    }

    #[tokio::test]
    async fn frozen_sentinel_does_not_delay_the_majority() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut nodes = vec![sentinel(1, 2, 4, "master").await, sentinel(2, 2, 4, "master").await];
        nodes.push(ClientNode {
            address: frozen.local_addr().unwrap(),
            ..sentinel(3, 3, 9, "master").await
        });
        let (discovery, pool) = (Discovery::default(), Arc::default());
        let majority_answered = async {
            while lock(&discovery.is_sentinel).len() < 2 {
                tokio::task::yield_now().await;
            }
            // The rest is in virtual time, in which the earlier timer always fires first.
            tokio::time::pause();
            tokio::time::timeout(2 * STRAGGLER_TIMEOUT, std::future::pending::<()>()).await
        };
        tokio::select! {
            biased;
            found = discovery.find_primary(&nodes, &pool) => assert_eq!(found, Some(1)),
            _ = majority_answered => panic!("the lookup waits for the frozen sentinel"),
        }
    }
}
