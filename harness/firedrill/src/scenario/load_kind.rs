//! The registry of kinds of load: the operation keys that other crates add to the entries of `load`.

use std::{fmt, sync::LazyLock};

use firedrill_core::{
    base::{RngStreams, SettingsError, parse_settings},
    history::Class,
    registry::{inventory, merge},
};
use firedrill_workload::{LoadSpec, UserTrackers};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Findings, units::Size};

/// Minimum body size in bytes, needed for the embedded ID and hash.
const SIZE_MIN: u64 = 64;
/// Maximum body size in bytes.
const SIZE_MAX: u64 = 64 << 10;

/// The value of a registered operation key. Register it with [`register_load!`](crate::register_load).
pub trait LoadSettings: Serialize + DeserializeOwned + JsonSchema {
    /// The classes that the load generates besides its own. Conditions and budgets may name them.
    const OTHER_CLASSES: &'static [Class] = &[];

    /// Adds a finding for each invalid value.
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>);

    /// Completes `spec`, which has the common settings of the load, no users, one device per user and no payload.
    fn plan(&self, spec: &mut LoadSpec);

    /// Describes the settings of a planned load for `firedrill plan`, such as `100 keys`.
    fn describe(spec: &LoadSpec) -> String;

    /// Adds a tracker for each other system whose users the load reacts to. By default there is none.
    fn add_trackers(_spec: &LoadSpec, _streams: RngStreams, _trackers: &mut UserTrackers) {}
}

/// A registered kind of load.
#[derive(Clone, Copy)]
pub struct LoadKind {
    /// Its class, whose name is the operation key.
    pub class: Class,
    /// Its description in the schema and the reference.
    pub description: &'static str,
    pub(super) other_classes: &'static [Class],
    /// Parses the settings, and returns them with their defaults filled in.
    pub(super) normalize: fn(&Value) -> Result<Value, SettingsError>,
    pub(super) schema: fn(&mut SchemaGenerator) -> Schema,
    pub(super) validate: fn(&Value, &LoadContext<'_>, &mut Findings<'_>),
    pub(crate) plan: fn(&Value, &mut LoadSpec) -> Result<(), SettingsError>,
    pub(crate) describe: fn(&LoadSpec) -> String,
    add_trackers: fn(&LoadSpec, RngStreams, &mut UserTrackers),
}

inventory::collect!(LoadKind);

/// Registers a kind of load: `register_load!(Settings, CLASS, "description")`.
///
/// `Settings` implements [`LoadSettings`](crate::scenario::LoadSettings), and the name of the registered class `CLASS`
/// becomes the operation key.
#[macro_export]
macro_rules! register_load {
    ($settings:ty, $class:expr, $description:expr $(,)?) => {
        $crate::registry::inventory::submit! {
            $crate::scenario::LoadKind::new::<$settings>($class, $description)
        }
    };
}

impl LoadKind {
    /// Defines a kind of load whose settings are a `T`.
    #[must_use]
    pub const fn new<T: LoadSettings>(class: Class, description: &'static str) -> Self {
        Self {
            class,
            description,
            other_classes: T::OTHER_CLASSES,
            normalize: |value| parse_settings::<T>(value).map(|settings| serde_json::json!(settings)),
            schema: SchemaGenerator::subschema_for::<Option<T>>,
            validate: |value, context, findings| match parse_settings::<T>(value) {
                Ok(settings) => settings.validate(context, findings),
                Err(error) => findings.add(&context.settings_path(), error.message),
            },
            plan: |value, spec| parse_settings::<T>(value).map(|settings| settings.plan(spec)),
            describe: T::describe,
            add_trackers: T::add_trackers,
        }
    }

    /// Returns the registered kinds, sorted by name.
    ///
    /// # Panics
    /// Panics if the class of a kind is not registered, because histories of its loads could not be read.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<LoadKind>> = LazyLock::new(|| {
            let registered = inventory::iter::<LoadKind>.into_iter().copied();
            let all = merge("load", [], registered, |kind| kind.class.name());
            for LoadKind { class, .. } in &all {
                let built_in = matches!(*class, Class::Send | Class::Put | Class::Request);
                assert!(
                    !built_in && Class::all().contains(class),
                    "the load `{}` needs a class of its own; add one with `register_class!`",
                    class.name()
                );
            }
            all
        });
        &ALL
    }

    /// Returns the kind of the loads of `class`, or `None` if it is built in.
    pub(crate) fn of(class: Class) -> Option<&'static Self> {
        Self::all().iter().find(|kind| kind.class == class)
    }

    /// Creates the user trackers that the loads of a run need.
    pub(crate) fn trackers(loads: &[LoadSpec], streams: RngStreams) -> UserTrackers {
        let mut trackers = UserTrackers::new();
        for load in loads {
            if let Some(kind) = Self::of(load.class) {
                (kind.add_trackers)(load, streams, &mut trackers);
            }
        }
        trackers
    }
}

impl fmt::Debug for LoadKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LoadKind").field(&self.class).finish()
    }
}

/// What validation can see of a load.
#[derive(Clone, Copy, Debug)]
pub struct LoadOutline<'a> {
    /// Its index in `load`.
    pub index: usize,
    /// Its class.
    pub class: Class,
    /// Its system. `None` if the load does not name one and there are several.
    pub system: Option<&'a str>,
    /// Whether it has a probe.
    pub has_probe: bool,
    /// The settings, if its kind is a registered one.
    pub settings: Option<&'a Value>,
}

/// A load that is being validated, and the rest of its scenario.
#[derive(Clone, Copy, Debug)]
pub struct LoadContext<'a> {
    /// The load.
    pub load: LoadOutline<'a>,
    /// All loads, including this one.
    pub loads: &'a [LoadOutline<'a>],
    /// The names of all systems.
    pub systems: &'a [&'a str],
}

impl LoadContext<'_> {
    /// Returns the path of the load's entry, such as `load[0]`.
    #[must_use]
    pub fn path(&self) -> String {
        format!("load[{}]", self.load.index)
    }

    /// Returns the path of the load's settings, such as `load[0].put`.
    #[must_use]
    pub fn settings_path(&self) -> String {
        format!("{}.{}", self.path(), self.load.class.name())
    }

    /// Checks that the setting at `field`, a path below the settings, is from `min` to `max`.
    pub fn check_range(&self, field: &str, value: u32, min: u32, max: u32, findings: &mut Findings<'_>) {
        findings.check_range(&format!("{}.{field}", self.settings_path()), value, min..=max);
    }

    /// Checks the setting `size`, the size of a payload.
    pub fn check_size(&self, size: Size, findings: &mut Findings<'_>) {
        findings.check(
            (SIZE_MIN..=SIZE_MAX).contains(&size.bytes()),
            &format!("{}.size", self.settings_path()),
            || {
                format!(
                    "`{size}` is out of range; use {SIZE_MIN}B to {}KiB, since the body contains an ID and a hash",
                    SIZE_MAX >> 10
                )
            },
        );
    }
}
