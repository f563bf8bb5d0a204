//! The settings of the loads in `workload/features`.

use firedrill::{
    register_load,
    scenario::{Findings, LoadContext, LoadSettings, SendEntry, Size},
};
use firedrill_core::{base::HumanDuration, history::Class};
use firedrill_workload::LoadSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use target_service::chat::validate::{FILE_BYTES_MAX, FILES_MAX, TTL_MS};

use super::{class, reject_probe, settings_of, store};

const USERS_MAX: u32 = 100;

/// Users with several devices.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DevicesEntry {
    /// Number of accounts, from 2 to 100.
    pub(crate) users: u32,
    /// Devices per account.
    pub(crate) devices: u32,
}

/// A quarter of the operations send a self-destructing message. The rest read them, mostly around their expiry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SelfDestructEntry {
    /// Number of accounts, from 2 to 100.
    pub(crate) users: u32,
    /// The lifetime of each message, from 1s to 31d.
    #[serde(deserialize_with = "HumanDuration::deserialize_long")]
    pub(crate) after: HumanDuration,
}

/// Each operation sends an encrypted message from one device to another, which decrypts it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct EncryptedEntry {
    /// Number of accounts, from 2 to 100.
    pub(crate) users: u32,
    /// Devices per account.
    pub(crate) devices: u32,
    /// A negative control: senders attach the plaintext, as a preview. Defaults to false.
    #[serde(default)]
    pub(crate) leak_preview: bool,
}

/// Each operation transfers one chunk of 128 KiB. A user uploads a file, and another one then downloads it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileEntry {
    /// Number of transfers at a time, from 1 to 100.
    pub(crate) users: u32,
    /// The size of each file, up to 1GiB.
    pub(crate) size: Size,
    /// Files per user, and at most 1000 in all. After the last one, they are downloaded again.
    pub(crate) count: u32,
}

register_load!(
    SelfDestructEntry,
    class::SELF_DESTRUCT,
    "messaging: users send and read messages that expire."
);
register_load!(
    DevicesEntry,
    class::STORY,
    "messaging: users post 24-hour stories, and other users' devices view them."
);
register_load!(
    DevicesEntry,
    class::PIN,
    "messaging: a user's devices pin and unpin chats concurrently."
);
register_load!(
    EncryptedEntry,
    class::ENCRYPTED,
    "messaging: devices exchange keys and end-to-end encrypted messages."
);
register_load!(
    FileEntry,
    class::FILE,
    "messaging: users upload and download files, one chunk per operation."
);

fn validate_users(users: u32, fewest: u32, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
    context.check_range("users", users, fewest, USERS_MAX, findings);
    reject_probe(context, findings);
    let has_text = context
        .loads
        .iter()
        .any(|it| it.system == context.load.system && it.class == Class::Send);
    findings.check(has_text, &context.settings_path(), || {
        format!(
            "`{}` runs beside text messages; add a `send` load",
            context.load.class.name()
        )
    });
}

impl LoadSettings for DevicesEntry {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        validate_users(self.users, 2, context, findings);
        context.check_range("devices", self.devices, 1, SendEntry::DEVICES_MAX, findings);
    }

    fn plan(&self, spec: &mut LoadSpec) {
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        settings_of(spec)
            .map(|it: Self| format!("{} accounts x {} devices", it.users, it.devices))
            .unwrap_or_default()
    }
}

impl LoadSettings for EncryptedEntry {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        DevicesEntry {
            users: self.users,
            devices: self.devices,
        }
        .validate(context, findings);
    }

    fn plan(&self, spec: &mut LoadSpec) {
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        settings_of(spec)
            .map(|it: Self| format!("{} accounts x {} devices", it.users, it.devices))
            .unwrap_or_default()
    }
}

impl LoadSettings for SelfDestructEntry {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        validate_users(self.users, 2, context, findings);
        findings.check(
            TTL_MS.contains(&self.after.as_millis()),
            &format!("{}.after", context.settings_path()),
            || format!("`after: {}` is out of range; use 1s to 31d", self.after),
        );
    }

    fn plan(&self, spec: &mut LoadSpec) {
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        settings_of(spec)
            .map(|it: Self| format!("{} accounts, messages that last {}", it.users, it.after))
            .unwrap_or_default()
    }
}

impl LoadSettings for FileEntry {
    fn validate(&self, context: &LoadContext<'_>, findings: &mut Findings<'_>) {
        validate_users(self.users, 1, context, findings);
        context.check_range("count", self.count, 1, FILES_MAX as u32 / self.users.max(1), findings);
        let sizes = Size::from_bytes(1)..=Size::from_bytes(FILE_BYTES_MAX);
        findings.check_range(&format!("{}.size", context.settings_path()), self.size, sizes);
    }

    fn plan(&self, spec: &mut LoadSpec) {
        store(self, spec);
    }

    fn describe(spec: &LoadSpec) -> String {
        settings_of(spec)
            .map(|it: Self| format!("{} accounts x {} files of {}", it.users, it.count, it.size))
            .unwrap_or_default()
    }
}
