//! The operation classes of the chat workload, besides the built-in `log_in`, `send` and `deliver`.

use firedrill_core::{
    history::{Class, ClassInfo, Trigger},
    register_class,
};

/// Creating an account.
pub const SIGN_UP: Class = Class::new(&ClassInfo {
    rank: 10,
    name: "sign_up",
    description: "creating an account",
    trigger: Trigger::Setup,
    requires_owner: true,
    ..ClassInfo::DEFAULT
});
register_class!(SIGN_UP);

/// Resuming a device's stream until it has caught up.
pub const SYNC: Class = Class::new(&ClassInfo {
    rank: 50,
    name: "sync",
    description: "resuming a device's stream until it has caught up",
    trigger: Trigger::Connection,
    ..ClassInfo::DEFAULT
});
register_class!(SYNC);

/// Reading a conversation.
pub const READ: Class = Class::new(&ClassInfo {
    rank: 60,
    name: "read",
    description: "reading a conversation",
    trigger: Trigger::Check,
    requires_owner: true,
    ..ClassInfo::DEFAULT
});
register_class!(READ);

/// Changing or reading a group's membership.
pub const GROUP: Class = Class::new(&ClassInfo {
    rank: 70,
    name: "group",
    description: "changing or reading a group's membership",
    requires_owner: true,
    mostly: Some(Class::Send),
    ..ClassInfo::DEFAULT
});
register_class!(GROUP);

/// Adding or listing contacts.
pub const CONTACTS: Class = Class::new(&ClassInfo {
    rank: 80,
    name: "contacts",
    description: "adding or listing contacts",
    requires_owner: true,
    ..ClassInfo::DEFAULT
});
register_class!(CONTACTS);

/// Opening the app: listing the user's conversations, which may be stale.
pub const OPEN: Class = Class::new(&ClassInfo {
    rank: 90,
    name: "open",
    description: "opening the app: listing the user's conversations, which may be stale",
    headline: true,
    ..ClassInfo::DEFAULT
});
register_class!(OPEN);

/// Sending a delivery or read receipt.
pub const RECEIPT: Class = Class::new(&ClassInfo {
    rank: 100,
    name: "receipt",
    description: "sending a delivery or read receipt",
    ..ClassInfo::DEFAULT
});
register_class!(RECEIPT);

/// Querying which users are online.
pub const PRESENCE: Class = Class::new(&ClassInfo {
    rank: 110,
    name: "presence",
    description: "querying which users are online",
    ..ClassInfo::DEFAULT
});
register_class!(PRESENCE);

/// Sending or reading a self-destructing message.
pub const SELF_DESTRUCT: Class = Class::new(&ClassInfo {
    rank: 111,
    name: "self_destruct",
    description: "sending or reading a self-destructing message",
    ..ClassInfo::DEFAULT
});
register_class!(SELF_DESTRUCT);

/// Posting or viewing a story.
pub const STORY: Class = Class::new(&ClassInfo {
    rank: 112,
    name: "story",
    description: "posting or viewing a story",
    ..ClassInfo::DEFAULT
});
register_class!(STORY);

/// Changing the pinned chats from two devices at once.
pub const PIN: Class = Class::new(&ClassInfo {
    rank: 113,
    name: "pin",
    description: "changing the pinned chats from two devices at once",
    ..ClassInfo::DEFAULT
});
register_class!(PIN);

/// Sending and decrypting an end-to-end encrypted message.
pub const ENCRYPTED: Class = Class::new(&ClassInfo {
    rank: 114,
    name: "encrypted",
    description: "sending and decrypting an end-to-end encrypted message",
    ..ClassInfo::DEFAULT
});
register_class!(ENCRYPTED);

/// Uploading or downloading one chunk of a file.
pub const FILE: Class = Class::new(&ClassInfo {
    rank: 115,
    name: "file",
    description: "uploading or downloading one chunk of a file",
    ..ClassInfo::DEFAULT
});
register_class!(FILE);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_keep_their_names_and_report_order() {
        let names: Vec<&str> = Class::all().iter().map(|class| class.name()).collect();
        assert_eq!(
            names.join(" "),
            "sign_up log_in send deliver sync read group contacts open receipt presence self_destruct story pin encrypted file \
             put register request write"
        );
    }
}
