//! Limits and validation for client requests. Request handlers validate before proposing. The state machine validates
//! again, because another version may have written the log entry.

use std::collections::BTreeSet;

use firedrill_proto::chat::v1::{GroupChangeKind, GroupCommand, SendCommand};

use super::{
    ids::{conversation_id, group_id, normalise_phone, owner, phone_shard, session_shard},
    refused::Refused,
};

/// Devices of an account are numbered from 1 to this.
pub const DEVICES_MAX: u32 = 10;

/// Maximum size of a message body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;

/// Since protocol version 2, bodies of at least this size are stored once for all logs of a shard. Smaller ones are
/// inlined, which is cheaper than two extra records.
pub const SHARED_BODY_BYTES: usize = 1024;

/// Maximum members of a group.
pub const GROUP_MEMBERS_MAX: u64 = 200;

/// Maximum removed accounts that a group remembers.
pub const REMOVED_MAX: u64 = 1000;

/// Larger groups do not push read receipts to their members, who must query for them.
pub const RECEIPT_MEMBERS_MAX: usize = 16;

/// The cap on a conversation's unread count.
pub const UNREAD_MAX: u64 = 1000;

/// Size of the last-message preview in a conversation list.
pub const HEAD_BYTES_MAX: usize = 80;

/// Maximum phone numbers in one import.
pub const IMPORT_MAX: usize = 500;

/// Maximum contacts that a user imports and, separately, maximum contacts added because they imported the user.
pub const CONTACTS_MAX: u64 = 5000;

/// Maximum accounts notified when a phone number signs up.
pub const INTERESTED_MAX: u64 = 1000;

/// The maximum speed of log time relative to real time while it catches up with the wall clock.
pub const LOG_PACE_MAX: u32 = 60;

/// Digits in a sign-up verification code.
pub const CODE_DIGITS: usize = 6;

/// Maximum sessions per fence command. At ten bytes each they fit in the largest request.
pub const FENCE_SESSIONS_MAX: usize = 16_384;

/// Maximum outbox items accepted by one command.
pub const OUTBOX_ITEMS_MAX: usize = 4096;

/// Maximum bytes of outbox items accepted by one command.
pub const OUTBOX_BYTES_MAX: usize = 4 << 20;

/// Maximum deliveries released by one acknowledgement, which blocks the state machine while it runs.
pub const ACKNOWLEDGED_MAX: u64 = 4096;

/// Maximum items returned by one query, regardless of the requested limit.
pub const QUERY_ITEMS_MAX: usize = 1000;

/// The lifetimes that a self-destructing message can have, in milliseconds.
pub const TTL_MS: std::ops::RangeInclusive<u64> = 1000..=31 * STORY_MS;
/// The lifetime of a story.
pub const STORY_MS: u64 = 24 * 60 * 60 * 1000;
/// Stories per user.
pub const STORIES_MAX: usize = 100;
/// The size of a file.
pub const FILE_BYTES_MAX: u64 = 1 << 30;
/// The size of each chunk of a file but the last.
pub const CHUNK_BYTES: u64 = 128 << 10;
/// Files per shard.
pub const FILES_MAX: u64 = 1000;

/// Validates a sign-up on `shard` and returns the normalised phone number.
///
/// # Errors
/// Fails if `phone` is not a phone number or belongs to another shard.
pub fn sign_up(phone: &str, shard: u32, shards: u32) -> Result<String, Refused> {
    let digits = normalise_phone(phone)?;
    check_owner(phone_shard(&digits, shards)?, shard)?;
    Ok(digits)
}

/// Validates the format of a verification code.
///
/// # Errors
/// Fails unless it consists of exactly [`CODE_DIGITS`] digits.
pub fn code(code: &str) -> Result<(), Refused> {
    if code.len() == CODE_DIGITS && code.bytes().all(|digit| digit.is_ascii_digit()) {
        Ok(())
    } else {
        Err(Refused::WrongCode)
    }
}

/// Validates opening a session on `shard`. Whether the account exists is checked when the command is applied.
///
/// # Errors
/// Fails if the device number is out of range or another shard owns the account.
pub fn open_session(user: u64, device: u32, shard: u32, shards: u32) -> Result<(), Refused> {
    self::device(device)?;
    check_owner(owner(user, shards), shard)
}

/// Validates a send and returns its conversation. Does not check which shard owns the conversation.
///
/// # Errors
/// Fails if the device number is out of range, the body is too large, the sender is the recipient, or the sender's
/// shard did not open the session.
pub fn send(send: &SendCommand, shards: u32) -> Result<u64, Refused> {
    device(send.device)?;
    if send.body.len() > BODY_BYTES_MAX {
        return Err(Refused::BodyTooLarge {
            bytes: send.body.len() as u64,
            max: BODY_BYTES_MAX as u64,
        });
    }
    if send.group != 0 {
        if send.recipient != 0 {
            return Err(Refused::Malformed {
                what: "it has both a group and a recipient",
            });
        }
        check_session_shard(send.sender, send.session, shards)?;
        return Ok(send.group);
    }
    if send.sender == send.recipient {
        return Err(Refused::SelfSend { user: send.sender });
    }
    check_session_shard(send.sender, send.session, shards)?;
    Ok(conversation_id(send.sender, send.recipient))
}

/// Validates a group change and returns the group. Does not check which shard owns the group.
///
/// # Errors
/// Fails if a limit is exceeded, the kind is unknown, or the actor's shard did not open the session.
pub fn change_group(change: &GroupCommand, shards: u32) -> Result<u64, Refused> {
    device(change.device)?;
    let users = change.users.len();
    at_most(
        "members",
        users,
        usize::try_from(GROUP_MEMBERS_MAX).unwrap_or(usize::MAX),
    )?;
    let malformed = |what| Err(Refused::Malformed { what });
    let id = match change.kind() {
        GroupChangeKind::Unspecified => {
            return malformed("unknown kind of group change");
        }
        GroupChangeKind::GroupCreate => group_id(change.actor, change.device, change.client_id),
        GroupChangeKind::GroupAdd | GroupChangeKind::GroupRemove if users == 0 => {
            return malformed("the group change lists no users");
        }
        GroupChangeKind::GroupJoin | GroupChangeKind::GroupLeave if users > 0 => {
            return malformed("a join or leave must not list other users");
        }
        _ => change.conversation,
    };
    if change.users.contains(&0) {
        return malformed("user 0 cannot be a member");
    }
    check_session_shard(change.actor, change.session, shards)?;
    Ok(id)
}

/// Validates a contact import and returns its numbers, normalised and deduplicated.
///
/// # Errors
/// Fails if there are more than [`IMPORT_MAX`], or one is not a phone number.
pub fn import(phones: &[String]) -> Result<BTreeSet<String>, Refused> {
    at_most("numbers", phones.len(), IMPORT_MAX)?;
    phones.iter().map(|phone| normalise_phone(phone)).collect()
}

/// Validates a per-device request (acknowledge, subscribe) on `shard`.
///
/// # Errors
/// Fails if the device number is out of range or another shard owns the account.
pub fn own_device(user: u64, device: u32, shard: u32, shards: u32) -> Result<(), Refused> {
    open_session(user, device, shard, shards)
}

/// Checks that `conversation` belongs to `shard`, ignoring slot handoffs.
///
/// # Errors
/// Fails if it belongs to another shard.
pub fn conversation(conversation: u64, shard: u32, shards: u32) -> Result<(), Refused> {
    check_owner(owner(conversation, shards), shard)
}

/// Validates the number of sessions in a fence.
///
/// # Errors
/// Fails if it exceeds [`FENCE_SESSIONS_MAX`].
pub fn fence(sessions: usize) -> Result<(), Refused> {
    at_most("sessions", sessions, FENCE_SESSIONS_MAX)
}

/// Validates a batch of `items` outbox items from `from_shard`.
///
/// # Errors
/// Fails if the batch exceeds [`OUTBOX_ITEMS_MAX`] or the shard does not exist.
pub fn outbox(from_shard: u32, items: usize, shards: u32) -> Result<(), Refused> {
    if from_shard >= shards {
        return Err(Refused::Malformed {
            what: "the outbox's shard does not exist",
        });
    }
    at_most("outbox items", items, OUTBOX_ITEMS_MAX)
}

/// Checks that the user's own shard opened the session.
fn check_session_shard(user: u64, session: u64, shards: u32) -> Result<(), Refused> {
    if session_shard(session) == owner(user, shards) {
        Ok(())
    } else {
        Err(Refused::SessionEnded { session })
    }
}

fn device(device: u32) -> Result<(), Refused> {
    if (1..=DEVICES_MAX).contains(&device) {
        Ok(())
    } else {
        Err(Refused::DeviceInvalid { device })
    }
}

fn check_owner(owner: u32, shard: u32) -> Result<(), Refused> {
    if owner == shard {
        Ok(())
    } else {
        Err(Refused::Misrouted { owner })
    }
}

fn at_most(what: &'static str, count: usize, max: usize) -> Result<(), Refused> {
    if count <= max {
        return Ok(());
    }
    Err(Refused::TooMany {
        what,
        count: count as u64,
        max: max as u64,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::chat::ids::{session_id, user_id};

    #[test]
    fn each_bound_of_a_send_is_checked() {
        let (sender, recipient) = (user_id(3, 1), user_id(5, 2));
        let with = |change: fn(&mut SendCommand)| {
            let mut command = SendCommand {
                sender,
                device: 1,
                session: session_id(3, 1),
                recipient,
                ..SendCommand::default()
            };
            change(&mut command);
            send(&command, 8)
        };
        assert_eq!(
            with(|it| it.body = vec![0; BODY_BYTES_MAX].into()),
            Ok(conversation_id(sender, recipient))
        );
        assert_matches!(
            with(|it| it.body = vec![0; BODY_BYTES_MAX + 1].into()),
            Err(Refused::BodyTooLarge { .. })
        );
        assert_eq!(with(|it| it.device = 11), Err(Refused::DeviceInvalid { device: 11 }));
        assert_eq!(with(|it| it.device = 0), Err(Refused::DeviceInvalid { device: 0 }));
        assert_eq!(
            with(|it| it.recipient = it.sender),
            Err(Refused::SelfSend { user: sender })
        );
        assert_matches!(
            with(|it| it.session = session_id(4, 1)),
            Err(Refused::SessionEnded { .. })
        );
    }

    #[test]
    fn batches_are_bounded() {
        assert!(fence(FENCE_SESSIONS_MAX).is_ok());
        assert_matches!(fence(FENCE_SESSIONS_MAX + 1), Err(Refused::TooMany { .. }));
        assert!(outbox(1, OUTBOX_ITEMS_MAX, 2).is_ok());
        assert_matches!(outbox(1, OUTBOX_ITEMS_MAX + 1, 2), Err(Refused::TooMany { .. }));
        assert_matches!(outbox(2, 1, 2), Err(Refused::Malformed { .. }));
    }

    #[test]
    fn misrouted_error_reports_owner() {
        let user = user_id(6, 1);
        assert_eq!(open_session(user, 1, 2, 4), Ok(()));
        assert_eq!(open_session(user, 1, 3, 4), Err(Refused::Misrouted { owner: 2 }));
        assert_eq!(own_device(user, 1, 0, 4), Err(Refused::Misrouted { owner: 2 }));
        assert_eq!(conversation(user, 1, 4), Err(Refused::Misrouted { owner: 2 }));
        assert_eq!(
            sign_up("+1 234 567", phone_shard("1234567", 4).unwrap(), 4).unwrap(),
            "1234567"
        );
    }
}
