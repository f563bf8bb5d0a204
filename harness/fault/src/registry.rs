//! The registry of fault kinds, and [`FaultSpec`], which holds a fault of any registered kind.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    sync::LazyLock,
    time::Duration,
};

use firedrill_backend::{Capability, Plane};
use firedrill_core::{
    base::{SettingsError, did_you_mean, parse_settings},
    registry::{inventory, merge},
    target::{self, SystemTarget, Target, Topology},
};
use firedrill_system::capability;
use schemars::{Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::Value;

use crate::{
    injector::ResolvedFault,
    procedure::ProcedureStep,
    resolve::ResolveContext,
    spec::{FaultKind, FaultKindInfo, Variant},
    spec_error::SpecError,
};

/// Makes a [`FaultKind`] available to scenarios: `register_fault!(Kill);`.
#[macro_export]
macro_rules! register_fault {
    ($kind:ty) => {
        $crate::inventory::submit!($crate::RegisteredFault::of::<$kind>());
    };
}

/// A fault kind in the registry. It dereferences to the kind's metadata.
#[derive(Clone, Copy, Debug)]
pub struct RegisteredFault {
    info: FaultKindInfo,
    /// See [`FaultKind::VARIANTS`].
    pub variants: &'static [Variant],
    parse: fn(&Value) -> Result<FaultSpec, SettingsError>,
    schema: fn(&mut SchemaGenerator) -> Schema,
}

inventory::collect!(RegisteredFault);

impl RegisteredFault {
    #[doc(hidden)]
    #[must_use]
    pub const fn of<K: FaultKind>() -> Self {
        Self {
            info: K::INFO,
            variants: K::VARIANTS,
            parse: |value| parse_settings::<K>(value).map(FaultSpec::from),
            schema: SchemaGenerator::subschema_for::<K>,
        }
    }

    /// Parses the parameters of a fault of this kind.
    ///
    /// # Errors
    /// Returns the first invalid key or value.
    pub fn parse(&self, parameters: &Value) -> Result<FaultSpec, SettingsError> {
        (self.parse)(parameters)
    }

    /// Returns the JSON schema of the parameters.
    pub fn schema(&self, generator: &mut SchemaGenerator) -> Schema {
        (self.schema)(generator)
    }
}

impl std::ops::Deref for RegisteredFault {
    type Target = FaultKindInfo;

    fn deref(&self) -> &FaultKindInfo {
        &self.info
    }
}

/// Returns all fault kinds, sorted by group and name.
#[must_use]
pub fn all() -> &'static [RegisteredFault] {
    static ALL: LazyLock<Vec<RegisteredFault>> = LazyLock::new(|| {
        let registered = inventory::iter::<RegisteredFault>.into_iter().copied();
        let mut all = merge("fault", [], registered, |kind| kind.name);
        all.sort_by_key(|kind| kind.group);
        all
    });
    &ALL
}

/// Returns the fault kind called `name`.
#[must_use]
pub fn find(name: &str) -> Option<&'static RegisteredFault> {
    all().iter().find(|kind| kind.name == name)
}

/// The object-safe part of [`FaultKind`].
trait AnyFault: Any + fmt::Debug + Send + Sync {
    fn parameters(&self) -> serde_json::Result<Value>;
    fn check(&self, topology: &Topology) -> Result<(), SpecError>;
    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError>;
}

impl<K: FaultKind> AnyFault for K {
    fn parameters(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self).map(without_nulls)
    }
    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        FaultKind::check(self, topology)
    }
    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        FaultKind::resolve(self, context)
    }
}

/// Omits the optional parameters that are not set.
fn without_nulls(value: Value) -> Value {
    let Value::Object(map) = value else { return value };
    let set = map.into_iter().filter(|(_, value)| !value.is_null());
    set.map(|(key, value)| (key, without_nulls(value))).collect()
}

/// Returns all capabilities that `fault` requires, including those implied by its targets and plane.
fn needs<K: FaultKind>(fault: &K) -> BTreeSet<Capability> {
    let mut needs: BTreeSet<Capability> = K::INFO.needs.iter().copied().collect();
    needs.extend(fault.needs_packets().then_some(Capability::PACKETS));
    if let Some(plane) = fault.plane() {
        if plane.covers(Plane::Peer) {
            needs.insert(Capability::LINKS);
            let shaping = [Capability::DELAY, Capability::BANDWIDTH, Capability::CONNECTIONS];
            if shaping.iter().any(|it| needs.contains(it)) {
                needs.insert(Capability::SHAPED_LINKS);
            }
        }
        if plane.covers(Plane::Client) {
            needs.insert(Capability::CLIENT_LINKS);
        }
    }
    if fault.targets().into_iter().any(target::needs_observation) {
        needs.insert(capability::OBSERVE);
    }
    needs
}

/// A fault as specified in a scenario: one kind and its parameters. It serializes as `{ kind: parameters }`.
///
/// Create one from the parameters: `FaultSpec::from(Kill(Target::Leader))`.
#[derive(Clone)]
pub struct FaultSpec {
    info: &'static FaultKindInfo,
    pub(crate) label: Option<&'static str>,
    needs: BTreeSet<Capability>,
    plane: Option<Plane>,
    targets: Vec<Target>,
    procedure: Vec<ProcedureStep>,
    duration: Option<Duration>,
    bursts: u32,
    fault: Arc<dyn AnyFault>,
}

impl<K: FaultKind> From<K> for FaultSpec {
    fn from(fault: K) -> Self {
        Self {
            info: const { &K::INFO },
            label: K::LABEL,
            needs: needs(&fault),
            plane: fault.plane(),
            targets: fault.targets().into_iter().cloned().collect(),
            procedure: fault.procedure(),
            duration: fault.duration(),
            bursts: fault.bursts(),
            fault: Arc::new(fault),
        }
    }
}

impl FaultSpec {
    /// Returns the metadata of this fault's kind.
    #[must_use]
    pub const fn info(&self) -> &'static FaultKindInfo {
        self.info
    }

    /// Returns the name of this fault's kind.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        self.info.name
    }

    /// Returns the parameters if this fault is of kind `K`.
    #[must_use]
    pub fn get<K: FaultKind>(&self) -> Option<&K> {
        (&*self.fault as &dyn Any).downcast_ref()
    }

    /// Returns whether this fault is of kind `K`.
    #[must_use]
    pub fn is<K: FaultKind>(&self) -> bool {
        self.get::<K>().is_some()
    }

    /// Validates the parameters before the run, for a system that is alone.
    ///
    /// # Errors
    /// Returns the invalid value and a remedy.
    pub fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        self.targets.iter().try_for_each(|it| target::check(it, topology))?;
        self.fault.check(topology)
    }

    /// Validates the parameters for the system called `own`. The targets may name any of `systems`, which include `own`.
    ///
    /// # Errors
    /// Returns the invalid value and a remedy.
    pub fn check_among(&self, own: &str, systems: &BTreeMap<String, Topology>) -> Result<(), SpecError> {
        let unknown = || SpecError::Invalid(format!("there is no system `{own}`"));
        let topology = systems.get(own).ok_or_else(unknown)?;
        for target in &self.targets {
            match target {
                Target::System(target) => target.check(systems)?,
                own => target::check(own, topology)?,
            }
        }
        let (kind, can_cross) = (self.kind(), self.plane == Some(Plane::Peer) || self.is::<crate::Dns>());
        if let Some(other) = self.system_targets().find(|it| it.system != own && !can_cross) {
            let remedy = match self.plane {
                Some(plane) if kind != "connections" => format!("remove `plane: {}`, or set", plane.name()),
                _ => "set".to_owned(),
            };
            return SpecError::invalid(format!(
                "this `{kind}` acts on the system `{own}` alone, but `{other}` is in another; {remedy} `system: {}`",
                other.system
            ));
        }
        self.fault.check(topology)
    }

    /// Returns the targets that name a system, such as `db.leader`.
    pub fn system_targets(&self) -> impl Iterator<Item = &SystemTarget> {
        self.targets.iter().filter_map(|target| match target {
            Target::System(target) => Some(target),
            _ => None,
        })
    }

    /// Returns the system of the first target, if every target names its system. The fault belongs to that system unless its
    /// step names one.
    #[must_use]
    pub fn implied_system(&self) -> Option<&str> {
        let first = self.system_targets().next()?;
        (self.system_targets().count() == self.targets.len()).then_some(&first.system)
    }

    /// Returns whether a target names a system other than `own`.
    #[must_use]
    pub fn crosses_from(&self, own: &str) -> bool {
        self.system_targets().any(|it| it.system != own)
    }

    /// Returns whether the nodes of `system` must report their roles, if the fault belongs to the system `own`.
    #[must_use]
    pub fn observes(&self, system: &str, own: &str) -> bool {
        let needs_roles = |it: &SystemTarget| it.system == system && target::needs_observation(&it.nodes);
        (system == own && self.needs.contains(&capability::OBSERVE)) || self.system_targets().any(needs_roles)
    }

    pub(crate) fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        self.fault.resolve(context)
    }

    /// Returns the network plane, if the fault acts on one.
    #[must_use]
    pub const fn plane(&self) -> Option<Plane> {
        self.plane
    }

    /// Returns whether this is an admin operation with an interrupt.
    #[must_use]
    pub fn has_interrupt(&self) -> bool {
        self.fault.parameters().is_ok_and(|it| it["interrupt"].is_object())
    }

    /// See [`FaultKind::procedure`].
    #[must_use]
    pub fn procedure(&self) -> &[ProcedureStep] {
        &self.procedure
    }

    /// Returns the commands that it runs on nodes.
    pub fn commands(&self) -> impl Iterator<Item = &[String]> {
        self.procedure.iter().filter_map(|step| match step {
            ProcedureStep::Exec(command) => Some(command.as_slice()),
            _ => None,
        })
    }

    /// See [`FaultKind::duration`].
    #[must_use]
    pub const fn duration(&self) -> Option<Duration> {
        self.duration
    }

    /// See [`FaultKind::bursts`].
    #[must_use]
    pub const fn bursts(&self) -> u32 {
        self.bursts
    }

    /// Returns the capabilities required of the backend and the system.
    #[must_use]
    pub fn needs(&self) -> BTreeSet<Capability> {
        self.needs.clone()
    }
}

impl fmt::Debug for FaultSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fault.fmt(f)
    }
}

impl PartialEq for FaultSpec {
    fn eq(&self, other: &Self) -> bool {
        self.kind() == other.kind() && self.fault.parameters().ok() == other.fault.parameters().ok()
    }
}

impl Eq for FaultSpec {}

impl Serialize for FaultSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let parameters = self.fault.parameters().map_err(ser::Error::custom)?;
        serializer.collect_map([(self.kind(), parameters)])
    }
}

impl<'de> Deserialize<'de> for FaultSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = serde_json::Map::deserialize(deserializer)?.into_iter();
        let (Some((name, parameters)), None) = (entries.next(), entries.next()) else {
            return Err(de::Error::custom("expected exactly one fault, such as `kill: leader`"));
        };
        let kind = find(&name).ok_or_else(|| {
            let hint = did_you_mean(&name, all().iter().map(|kind| kind.name));
            de::Error::custom(format!("unknown fault `{name}`; {hint}"))
        })?;
        kind.parse(&parameters).map_err(de::Error::custom)
    }
}
