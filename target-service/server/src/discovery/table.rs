//! State of the discovery service: leases, generations and injected wrong answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use super::{Answer, GatewayEndpoint, Publication};

/// Limits and TTLs of the discovery service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiscoveryOptions {
    /// TTL of a non-empty answer.
    pub ttl: Duration,
    /// TTL of an empty answer.
    pub negative_ttl: Duration,
    /// Maximum number of records, including expired ones.
    pub names_max: usize,
    /// Maximum lease duration.
    pub lease_max: Duration,
}

impl Default for DiscoveryOptions {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(10),
            negative_ttl: Duration::from_secs(5),
            names_max: 1024,
            lease_max: Duration::from_secs(3600),
        }
    }
}

/// An injected fault that changes the answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Override {
    /// Returns no endpoints.
    Empty,
    /// Returns the endpoints from when the fault began, ignoring later changes.
    Stale,
    /// Replaces every endpoint's address with this one.
    Poison(String),
    /// Omits the named endpoints.
    Without(BTreeSet<String>),
    /// Overrides the TTL.
    Ttl(Duration),
}

/// Why a publication or a withdrawal was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublishError {
    /// A later generation of the gateway is on record.
    StaleGeneration {
        /// The gateway's name.
        name: String,
        /// The generation that was refused.
        generation: u64,
        /// The generation on record.
        held: u64,
    },
    /// The maximum number of records is reached.
    Full {
        /// The limit.
        names_max: usize,
    },
    /// A field is invalid.
    Invalid(String),
}

impl fmt::Display for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StaleGeneration { name, generation, held } => write!(
                f,
                "generation {generation} of {name} is stale: generation {held} is on record; restart the \
                 gateway to get a higher one"
            ),
            Self::Full { names_max } => write!(f, "the limit of {names_max} registered names is reached"),
            Self::Invalid(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for PublishError {}

/// Counters since the discovery service started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryCounts {
    /// Queries answered.
    pub queries: u64,
    /// Empty answers.
    pub empty_responses: u64,
    /// Publications accepted, including renewals.
    pub published: u64,
    /// Withdrawals that removed an endpoint.
    pub withdrawn: u64,
    /// Publications and withdrawals refused.
    pub refused: u64,
}

#[derive(Clone, Debug)]
struct Record {
    endpoint: GatewayEndpoint,
    generation: u64,
    healthy: bool,
    /// `None` after a withdrawal.
    expires: Option<Duration>,
}

/// The registered gateways of one service.
#[derive(Clone, Debug)]
pub struct DiscoveryTable {
    options: DiscoveryOptions,
    held: BTreeMap<String, Record>,
    overridden: Option<(Override, Duration)>,
    frozen: Vec<GatewayEndpoint>,
    counts: DiscoveryCounts,
}

impl DiscoveryTable {
    /// Creates an empty table.
    #[must_use]
    pub fn new(options: DiscoveryOptions) -> Self {
        Self {
            options,
            held: BTreeMap::new(),
            overridden: None,
            frozen: Vec::new(),
            counts: DiscoveryCounts::default(),
        }
    }

    /// Registers a gateway until its lease expires.
    ///
    /// # Errors
    /// Returns a [`PublishError`] and leaves the records unchanged.
    pub fn publish(&mut self, publication: &Publication, now: Duration) -> Result<(), PublishError> {
        let outcome = self.check(publication);
        if outcome.is_err() {
            self.counts.refused += 1;
            return outcome;
        }
        let endpoint = GatewayEndpoint {
            name: publication.name.clone(),
            zone: publication.zone.clone(),
            address: publication.address.clone(),
        };
        let held = Record {
            endpoint,
            generation: publication.generation,
            healthy: publication.healthy,
            expires: Some(now + publication.lease),
        };
        self.held.insert(publication.name.clone(), held);
        self.counts.published += 1;
        Ok(())
    }

    fn check(&self, publication: &Publication) -> Result<(), PublishError> {
        let invalid = |why: String| Err(PublishError::Invalid(why));
        if publication.name.is_empty()
            || publication.name.len() > NAME_BYTES_MAX
            || publication.zone.len() > NAME_BYTES_MAX
        {
            return invalid(format!(
                "invalid name {:?} or zone {:?}: the name must not be empty, and both are limited to \
                 {NAME_BYTES_MAX} bytes",
                publication.name, publication.zone
            ));
        }
        if publication.address.is_empty() || publication.address.len() > ADDRESS_BYTES_MAX {
            return invalid(format!(
                "the address of {} must have 1 to {ADDRESS_BYTES_MAX} bytes",
                publication.name
            ));
        }
        if publication.lease.is_zero() || publication.lease > self.options.lease_max {
            return invalid(format!(
                "the lease of {} is {:?}, but must be positive and at most {:?}",
                publication.name, publication.lease, self.options.lease_max
            ));
        }
        self.check_generation(&publication.name, publication.generation)?;
        if !self.held.contains_key(&publication.name) && self.held.len() >= self.options.names_max {
            return Err(PublishError::Full {
                names_max: self.options.names_max,
            });
        }
        Ok(())
    }

    fn check_generation(&self, name: &str, generation: u64) -> Result<(), PublishError> {
        match self.held.get(name) {
            Some(held) if held.generation > generation => Err(PublishError::StaleGeneration {
                name: name.to_owned(),
                generation,
                held: held.generation,
            }),
            _ => Ok(()),
        }
    }

    /// Deregisters a gateway. Its generation is kept, so that an older publication cannot restore it.
    ///
    /// # Errors
    /// Returns [`PublishError::StaleGeneration`] and leaves the records unchanged.
    pub fn withdraw(&mut self, name: &str, generation: u64) -> Result<(), PublishError> {
        if let Err(error) = self.check_generation(name, generation) {
            self.counts.refused += 1;
            return Err(error);
        }
        if let Some(held) = self.held.get_mut(name) {
            held.generation = generation;
            if held.expires.take().is_some() {
                self.counts.withdrawn += 1;
            }
        }
        Ok(())
    }

    /// Answers a query and counts it.
    pub fn resolve(&mut self, now: Duration) -> Answer {
        self.counts.queries += 1;
        let answer = self.peek(now);
        if answer.endpoints.is_empty() {
            self.counts.empty_responses += 1;
        }
        answer
    }

    /// Returns what [`DiscoveryTable::resolve`] would, without counting a query.
    #[must_use]
    pub fn peek(&self, now: Duration) -> Answer {
        let mut endpoints = self.current_endpoints(now);
        match self.active_override(now) {
            None | Some(Override::Ttl(_)) => {}
            Some(Override::Empty) => endpoints.clear(),
            Some(Override::Stale) => endpoints.clone_from(&self.frozen),
            Some(Override::Poison(address)) => {
                for endpoint in &mut endpoints {
                    endpoint.address.clone_from(address);
                }
            }
            Some(Override::Without(names)) => endpoints.retain(|endpoint| !names.contains(&endpoint.name)),
        }
        let ttl = if let Some(Override::Ttl(ttl)) = self.active_override(now) {
            *ttl
        } else if endpoints.is_empty() {
            self.options.negative_ttl
        } else {
            self.options.ttl
        };
        Answer { endpoints, ttl }
    }

    /// Returns the healthy leased endpoints, or all leased ones if none is healthy.
    fn current_endpoints(&self, now: Duration) -> Vec<GatewayEndpoint> {
        let live = || {
            self.held
                .values()
                .filter(|held| held.expires.is_some_and(|expires| now < expires))
        };
        let any_healthy = live().any(|held| held.healthy);
        let listed = live().filter(|held| held.healthy || !any_healthy);
        listed.map(|held| held.endpoint.clone()).collect()
    }

    /// Returns the active override.
    #[must_use]
    pub fn active_override(&self, now: Duration) -> Option<&Override> {
        let (active_override, until) = self.overridden.as_ref()?;
        (now < *until).then_some(active_override)
    }

    /// Overrides answers until `until`, replacing any active override; `None` clears it. Renewing `Stale` keeps the
    /// original snapshot.
    pub fn set_override(&mut self, active_override: Option<Override>, until: Duration, now: Duration) {
        let is_renewal =
            active_override == Some(Override::Stale) && self.active_override(now) == Some(&Override::Stale);
        if !is_renewal {
            self.frozen = self.current_endpoints(now);
        }
        self.overridden = active_override.map(|active_override| (active_override, until));
    }

    /// Returns the counters.
    #[must_use]
    pub const fn counts(&self) -> DiscoveryCounts {
        self.counts
    }

    /// Returns the number of endpoints with a valid lease, healthy or not.
    #[must_use]
    pub fn live(&self, now: Duration) -> usize {
        let leases = self.held.values().filter_map(|held| held.expires);
        leases.filter(|expires| now < *expires).count()
    }
}

/// Maximum length of a gateway or zone name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Maximum length of an address, in bytes.
const ADDRESS_BYTES_MAX: usize = 256;
