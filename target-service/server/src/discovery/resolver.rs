//! Client-side cache of discovery answers, and gateway selection.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use firedrill_proto::chat::v1::{GatewayAddress, ResolveResponse};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Upper limit applied to the TTL of any answer.
const TTL_MAX: Duration = Duration::from_secs(3600);
/// How long a failed query is cached.
const FAILURE_TTL: Duration = Duration::from_secs(1);
/// How long an endpoint that failed is ranked last.
const AVOID_FOR: Duration = Duration::from_secs(2);

/// The result of a cache lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The cached endpoints, best first.
    Endpoints(Vec<GatewayAddress>),
    /// An empty or failed answer is cached.
    Unavailable {
        /// When the cache entry expires.
        until: Duration,
    },
    /// Nothing is cached, so the caller must query.
    Miss,
}

/// The discovery cache of one client, or of a group of clients in one zone.
#[derive(Clone, Debug)]
pub struct Resolver {
    zone: String,
    endpoints: Vec<GatewayAddress>,
    /// When the cache entry expires. `None` before the first query.
    until: Option<Duration>,
    failed: BTreeMap<String, Duration>,
}

impl Resolver {
    /// Creates an empty cache for clients in `zone`.
    #[must_use]
    pub fn new(zone: &str) -> Self {
        Self {
            zone: zone.to_owned(),
            endpoints: Vec::new(),
            until: None,
            failed: BTreeMap::new(),
        }
    }

    /// Looks up the endpoints for `lane`. Those in the client's zone come first. Ties are ordered by rendezvous
    /// hashing, so clients spread out and keep their gateway when others come or go.
    #[must_use]
    pub fn lookup(&self, lane: u64, now: Duration) -> Lookup {
        match self.until {
            Some(until) if now < until => {}
            _ => return Lookup::Miss,
        }
        if self.endpoints.is_empty() {
            return self.until.map_or(Lookup::Miss, |until| Lookup::Unavailable { until });
        }
        let mut endpoints = self.endpoints.clone();
        endpoints.sort_by_key(|endpoint| {
            let avoided = self.failed.get(&endpoint.name).is_some_and(|until| now < *until);
            let other_zone = endpoint.zone != self.zone;
            (
                avoided,
                other_zone,
                Reverse(xxh3_64_with_seed(endpoint.name.as_bytes(), lane)),
            )
        });
        Lookup::Endpoints(endpoints)
    }

    /// Caches an answer.
    pub fn record_answer(&mut self, answer: ResolveResponse, now: Duration) {
        self.until = Some(now + Duration::from_millis(answer.ttl_ms).min(TTL_MAX));
        self.endpoints = answer.endpoints;
        let endpoints = &self.endpoints;
        self.failed
            .retain(|name, _| endpoints.iter().any(|endpoint| endpoint.name == *name));
    }

    /// Caches a failed query.
    pub fn record_no_answer(&mut self, now: Duration) {
        self.until = Some(now + FAILURE_TTL);
        self.endpoints.clear();
    }

    /// Records that a connection to gateway `name` failed.
    pub fn mark_failed(&mut self, name: &str, now: Duration) {
        if self.endpoints.iter().any(|endpoint| endpoint.name == name) {
            self.failed.insert(name.to_owned(), now + AVOID_FOR);
        }
    }

    /// Records that a connection to gateway `name` succeeded.
    pub fn mark_working(&mut self, name: &str) {
        self.failed.remove(name);
    }
}
