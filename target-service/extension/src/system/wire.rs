//! Converts between the service's messages and the types of the workload and the history.

use firedrill_core::history::ReadItem;
use firedrill_proto::chat::v1::{
    Caller, Contact as WireContact, GroupChange as WireChange, GroupChangeKind, Notice as WireNotice, OpenResponse,
    StoredMessage, Thread as WireThread, notice::What, subscribe_event::Event,
};
use firedrill_workload::payload;

use crate::{
    history::{ChangeKind, Contact, GroupChange, Marks, Notice, Thread},
    workload::client::{ConversationList, Page, StreamEvent},
};

/// Returns the connection lane of a device. Each device stays on one connection, and devices are spread evenly.
pub(super) const fn lane(user: u64, device: u32) -> u64 {
    user.wrapping_mul(31).wrapping_add(device as u64)
}

/// Converts a stored message to a read item.
pub(super) fn read_item(message: &StoredMessage) -> ReadItem {
    ReadItem {
        position: message.position,
        author: message.sender,
        item: payload::decode(&message.body),
        hash: payload::hash(&message.body),
    }
}

/// Converts a contact to its history type.
pub(super) fn contact(contact: WireContact) -> Contact {
    Contact {
        phone: contact.phone,
        user: contact.user,
        imported: contact.imported,
        matched: contact.matched,
    }
}

pub(super) const fn lane_of(caller: Caller) -> u64 {
    lane(caller.user, caller.device)
}

pub(super) const fn wire_kind(change: ChangeKind) -> GroupChangeKind {
    match change {
        ChangeKind::Create => GroupChangeKind::GroupCreate,
        ChangeKind::Add => GroupChangeKind::GroupAdd,
        ChangeKind::Join => GroupChangeKind::GroupJoin,
        ChangeKind::Leave => GroupChangeKind::GroupLeave,
        ChangeKind::Remove => GroupChangeKind::GroupRemove,
    }
}

/// Builds a page, separating messages from membership changes.
pub(super) fn page(stored: &[StoredMessage], last_position: u64) -> Page {
    let messages = stored.iter().filter(|message| message.change.is_none());
    let changes = stored.iter().filter_map(|message| {
        let change = translate(message.change.as_ref()?, message.client_id)?;
        Some(GroupChange {
            position: message.position,
            ..change
        })
    });
    Page {
        items: messages.map(read_item).collect(),
        changes: changes.collect(),
        last_position,
        marks: None,
    }
}

/// Converts a membership change. Returns `None` for an unknown kind.
fn translate(change: &WireChange, client_id: u64) -> Option<GroupChange> {
    let kind = match change.kind() {
        GroupChangeKind::GroupCreate => ChangeKind::Create,
        GroupChangeKind::GroupAdd => ChangeKind::Add,
        GroupChangeKind::GroupJoin => ChangeKind::Join,
        GroupChangeKind::GroupLeave => ChangeKind::Leave,
        GroupChangeKind::GroupRemove => ChangeKind::Remove,
        GroupChangeKind::Unspecified => return None,
    };
    Some(GroupChange {
        position: change.position,
        kind,
        actor: change.actor,
        client_id,
        users: change.users.clone(),
    })
}

/// Converts a stream entry that is not a message.
pub(super) fn notice(notice: WireNotice) -> Notice {
    match notice.what {
        Some(What::Change(change)) => translate(&change, 0).map_or(Notice::Other, |translated| Notice::Change {
            log: log(change.conversation),
            change: translated,
        }),
        Some(What::Receipt(receipt)) => Notice::Receipt {
            log: log(receipt.conversation),
            user: receipt.user,
            delivered: receipt.delivered,
            read: receipt.read,
            unread: receipt.unread,
        },
        Some(What::Contact(it)) => Notice::Contact { contact: contact(it) },
        None => Notice::Other,
    }
}

pub(super) fn log(conversation: u64) -> String {
    format!("c:{conversation}")
}

pub(super) fn conversation_list(response: OpenResponse) -> ConversationList {
    ConversationList {
        current: response.current,
        more: response.next != 0,
        threads: response.threads.into_iter().map(thread).collect(),
    }
}
fn thread(thread: WireThread) -> Thread {
    Thread {
        log: log(thread.conversation),
        group: thread.group,
        last_position: thread.last_position,
        marks: Marks {
            delivered: thread.delivered,
            read: thread.read,
            unread: thread.unread,
        },
        joined: thread.joined,
        left: thread.left,
    }
}

/// Converts an event of a device's stream.
pub(crate) fn stream_event(event: Event) -> StreamEvent {
    match event {
        Event::Delivery(delivery) => StreamEvent::Delivery {
            sequence: delivery.sequence,
            conversation: delivery.conversation,
            position: delivery.position,
            author: delivery.sender,
            body: delivery.body,
        },
        Event::Notice(entry) => StreamEvent::Notice {
            sequence: entry.sequence,
            notice: notice(entry),
        },
        Event::Position(position) => StreamEvent::Position {
            last_sequence: position.last_sequence,
            incarnation: position.incarnation,
            current: position.current,
        },
    }
}
