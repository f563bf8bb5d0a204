//! State of the discovery service: leases, generations and injected wrong answers.

use std::{collections::BTreeMap, time::Duration};

use firedrill_proto::chat::v1::{
    DiscoveryStatusResponse, GatewayAddress, OverrideKind, PublishRequest, ResolveResponse, SetOverrideRequest,
};
use tonic::Status;

/// Maximum number of records, including expired ones.
pub(super) const NAMES_MAX: usize = 1024;
/// Maximum lease duration.
const LEASE_MS_MAX: u64 = 3600 * 1000;
/// Maximum duration of an override, which bounds how long a fault can outlive its injector.
const OVERRIDE_MS_MAX: u64 = 24 * 3600 * 1000;

#[derive(Clone, Debug)]
struct Record {
    endpoint: GatewayAddress,
    generation: u64,
    healthy: bool,
    /// `None` after a withdrawal.
    expires: Option<Duration>,
}

/// The registered gateways of one service.
#[derive(Clone, Debug, Default)]
pub struct DiscoveryTable {
    ttl_ms: u64,
    /// TTL of an empty answer.
    negative_ttl_ms: u64,
    held: BTreeMap<String, Record>,
    /// The latest injected fault, and when it ends.
    overridden: (SetOverrideRequest, Duration),
    /// The endpoints when that fault began.
    frozen: Vec<GatewayAddress>,
    counts: DiscoveryStatusResponse,
}

fn require(valid: bool, rule: &str) -> Result<(), Status> {
    valid.then_some(()).ok_or_else(|| Status::invalid_argument(rule))
}

impl DiscoveryTable {
    /// Creates an empty table with the TTLs of an answer and of an empty answer.
    #[must_use]
    pub fn new(ttl_ms: u64, negative_ttl_ms: u64) -> Self {
        Self {
            ttl_ms,
            negative_ttl_ms,
            ..Self::default()
        }
    }

    /// Registers a gateway until its lease expires.
    ///
    /// # Errors
    /// Refuses an invalid field, a stale generation or one name too many, and leaves the records unchanged.
    pub fn publish(&mut self, request: PublishRequest, now: Duration) -> Result<(), Status> {
        let endpoint = request.endpoint.unwrap_or_default();
        self.check(&endpoint, request.lease_ms)
            .and_then(|()| self.check_generation(&endpoint.name, request.generation))
            .inspect_err(|_| self.counts.refused += 1)?;
        let record = Record {
            endpoint,
            generation: request.generation,
            healthy: request.healthy,
            expires: Some(now + Duration::from_millis(request.lease_ms)),
        };
        self.held.insert(record.endpoint.name.clone(), record);
        self.counts.published += 1;
        Ok(())
    }

    fn check(&self, GatewayAddress { name, zone, address }: &GatewayAddress, lease_ms: u64) -> Result<(), Status> {
        require((1..=64).contains(&name.len()), "the name must have 1 to 64 bytes")?;
        require(zone.len() <= 64, "the zone must have at most 64 bytes")?;
        require(
            (1..=256).contains(&address.len()),
            "the address must have 1 to 256 bytes",
        )?;
        require(
            (1..=LEASE_MS_MAX).contains(&lease_ms),
            "the lease must last from 1 ms to 1 h",
        )?;
        if !self.held.contains_key(name) && self.held.len() >= NAMES_MAX {
            return Err(Status::resource_exhausted(format!("{NAMES_MAX} names are registered")));
        }
        Ok(())
    }

    fn check_generation(&self, name: &str, generation: u64) -> Result<(), Status> {
        match self.held.get(name).map(|held| held.generation) {
            Some(held) if held > generation => Err(Status::failed_precondition(format!(
                "generation {generation} of {name} is stale: generation {held} is on record; restart the gateway"
            ))),
            _ => Ok(()),
        }
    }

    /// Deregisters a gateway. Its generation is kept, so that an older publication cannot restore it.
    ///
    /// # Errors
    /// Refuses a stale generation, and leaves the records unchanged.
    pub fn withdraw(&mut self, name: &str, generation: u64) -> Result<(), Status> {
        self.check_generation(name, generation)
            .inspect_err(|_| self.counts.refused += 1)?;
        if let Some(held) = self.held.get_mut(name) {
            held.generation = generation;
            self.counts.withdrawn += u64::from(held.expires.take().is_some());
        }
        Ok(())
    }

    /// Answers a query and counts it.
    pub fn resolve(&mut self, now: Duration) -> ResolveResponse {
        let (mut endpoints, fault, mut ttl_ms) = (self.listed(now), &self.overridden.0, None);
        match self.active_override(now) {
            OverrideKind::None => {}
            OverrideKind::Ttl => ttl_ms = Some(fault.ttl_ms),
            OverrideKind::Empty => endpoints.clear(),
            OverrideKind::Stale => endpoints.clone_from(&self.frozen),
            OverrideKind::Poison => endpoints
                .iter_mut()
                .for_each(|it| it.address.clone_from(&fault.address)),
            OverrideKind::Without => endpoints.retain(|endpoint| !fault.names.contains(&endpoint.name)),
        }
        self.counts.queries += 1;
        self.counts.empty_responses += u64::from(endpoints.is_empty());
        let ttl_ms = ttl_ms.unwrap_or(match endpoints.is_empty() {
            true => self.negative_ttl_ms,
            false => self.ttl_ms,
        });
        ResolveResponse { endpoints, ttl_ms }
    }

    fn leased(&self, now: Duration) -> impl Iterator<Item = &Record> {
        self.held.values().filter(move |held| held.expires > Some(now))
    }

    /// Returns the healthy leased endpoints, or all leased ones if none is healthy.
    fn listed(&self, now: Duration) -> Vec<GatewayAddress> {
        let any_healthy = self.leased(now).any(|held| held.healthy);
        let listed = self.leased(now).filter(|held| held.healthy || !any_healthy);
        listed.map(|held| held.endpoint.clone()).collect()
    }

    fn active_override(&self, now: Duration) -> OverrideKind {
        let (fault, until) = &self.overridden;
        if now < *until { fault.kind() } else { OverrideKind::None }
    }

    /// Replaces the active override. Renewing a stale answer keeps the original snapshot.
    ///
    /// # Errors
    /// Refuses an incomplete request.
    pub fn set_override(&mut self, request: SetOverrideRequest, now: Duration) -> Result<(), Status> {
        let (kind, duration_ms) = (request.kind(), request.duration_ms.min(OVERRIDE_MS_MAX));
        require(request.kind == kind as i32, "unknown override kind")?;
        require(
            kind != OverrideKind::Poison || !request.address.is_empty(),
            "a poisoned answer needs an address",
        )?;
        require(
            kind != OverrideKind::Ttl || request.ttl_ms > 0,
            "ttl_ms must be positive",
        )?;
        let in_range = duration_ms > 0 && duration_ms == request.duration_ms;
        require(
            kind == OverrideKind::None || in_range,
            "the duration must be from 1 ms to 24 h",
        )?;
        if self.active_override(now) != OverrideKind::Stale {
            self.frozen = self.listed(now);
        }
        self.overridden = (request, now + Duration::from_millis(duration_ms));
        Ok(())
    }

    /// Returns the state and the counters.
    #[must_use]
    pub fn status(&self, now: Duration) -> DiscoveryStatusResponse {
        DiscoveryStatusResponse {
            live: self.leased(now).count() as u64,
            active_override: self.active_override(now).into(),
            ..self.counts
        }
    }
}
