//! A user's pinned chats and stories.

use firedrill_proto::chat::v1::{PinList, PostStoryCommand, SetPinsRequest, Story};

use super::{Applier, Step, granted};
use crate::chat::{keys::Key, refused::Refused, reply::Reply, store, validate::STORIES_MAX};

const PINS_MAX: u64 = 16;
const STORY_BYTES_MAX: u64 = 4096;

impl Applier<'_> {
    pub(super) fn set_pins(&mut self, request: &SetPinsRequest) -> Step<Reply> {
        let key = Key::pins(granted!(self.account_holder(request.caller)?).user);
        let count = request.conversations.len() as u64;
        if count > PINS_MAX {
            return Ok(Err(Refused::TooMany {
                what: "pinned chats",
                count,
                max: PINS_MAX,
            }));
        }
        let mut pins: PinList = store::get(self.table, &key)?.unwrap_or_default();
        if pins.version == request.version {
            pins.version += 1;
            pins.conversations.clone_from(&request.conversations);
            store::put(self.table, &key, &pins)?;
        }
        Ok(Ok(Reply::Pins(pins)))
    }

    pub(super) fn post_story(&mut self, command: &PostStoryCommand) -> Step<Reply> {
        let (user, story) = (
            granted!(self.account_holder(command.caller)?).user,
            command.story.clone().unwrap_or_default(),
        );
        let (key, bytes) = (Key::story(user, story.id), story.body.len() as u64);
        if let Some(first) = store::get::<Story>(self.table, &key)? {
            return Ok((first.body == story.body)
                .then_some(Reply::Done)
                .ok_or(Refused::ClientIdReused { client_id: story.id }));
        }
        if bytes > STORY_BYTES_MAX {
            return Ok(Err(Refused::BodyTooLarge {
                bytes,
                max: STORY_BYTES_MAX,
            }));
        }
        if store::scan::<Story>(self.table, &Key::stories(user), STORIES_MAX, usize::MAX)?.len() == STORIES_MAX {
            return Ok(Err(Refused::Full {
                what: "the user's list of stories",
                max: STORIES_MAX as u64,
            }));
        }
        store::put(self.table, &key, &story)?;
        self.schedule_expiry(&key, story.expires_ms)?;
        Ok(Ok(Reply::Done))
    }
}
