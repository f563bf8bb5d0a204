//! Flat forms of the frequent tagged values. Serde reads a struct directly, but copies a tagged enum into a buffer first.

use serde::Deserialize;

use super::{SessionChange, Subject};

/// The fields of [`Subject::Item`].
#[derive(Deserialize)]
pub(super) struct ItemFields {
    item: u64,
    log: String,
    author: u64,
    recipients: Vec<u64>,
    #[serde(default)]
    group: bool,
    client_id: u64,
    hash: u64,
    position: Option<u64>,
    repeated: Option<bool>,
}

impl Subject {
    pub(super) fn from_item_fields(it: ItemFields) -> Self {
        Self::Item {
            item: it.item,
            log: it.log,
            author: it.author,
            recipients: it.recipients,
            group: it.group,
            client_id: it.client_id,
            hash: it.hash,
            position: it.position,
            repeated: it.repeated,
        }
    }
}

/// The fields of all variants of [`SessionChange`].
#[derive(Deserialize)]
pub(super) struct SessionFields {
    change: SessionTag,
    connection: Option<u32>,
    after: Option<u64>,
    reason: Option<String>,
    sequence: Option<u64>,
    incarnation: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum SessionTag {
    Connected,
    Lost,
    Current,
    Paused,
    Resumed,
    Fenced,
}

impl TryFrom<SessionFields> for SessionChange {
    type Error = &'static str;

    fn try_from(it: SessionFields) -> Result<Self, Self::Error> {
        Ok(match it.change {
            SessionTag::Connected => Self::Connected {
                connection: it.connection.ok_or("missing field `connection`")?,
                after: it.after.ok_or("missing field `after`")?,
            },
            SessionTag::Lost => Self::Lost {
                reason: it.reason.ok_or("missing field `reason`")?,
            },
            SessionTag::Current => Self::Current {
                sequence: it.sequence.ok_or("missing field `sequence`")?,
                incarnation: it.incarnation.ok_or("missing field `incarnation`")?,
            },
            SessionTag::Paused => Self::Paused,
            SessionTag::Resumed => Self::Resumed,
            SessionTag::Fenced => Self::Fenced,
        })
    }
}
