//! Forwards a shard's outboxes to their recipient shards. The leader sends a batch, and the recipient's leader proposes
//! it and acknowledges it once committed. The send state is dropped with leadership and rebuilt from the state
//! machines.

use std::{collections::BTreeMap, time::Duration};

use chat_state::chat::{ChatError, Machine, validate::SHARED_BODY_BYTES};
use firedrill_proto::chat::v1::{OutboxAck, OutboxBatch, OutboxItem, peer_message};
use prost::Message;

use crate::{
    admission::InFlight,
    replication::net::Net,
    telemetry::messages::{ForwardSpans, MessageTraces},
};

/// Maximum unacknowledged batches.
const WINDOW_BATCHES: u64 = 4;

/// An outbox is trimmed once this many items are acknowledged, or after this delay. Batching trims saves log entries.
const TRIM_ITEMS: u64 = 256;
const TRIM_AFTER: Duration = Duration::from_millis(100);

/// Delay before a batch is proposed again after its recipient was full. Each proposal costs a log entry, and the sender
/// retries much faster than an offline device returns.
const FULL_RETRY: Duration = Duration::from_secs(2);
/// The shorter delay that applies once any space has been freed.
const FULL_RETRY_MIN: Duration = Duration::from_millis(300);

/// Returns the bytes that an item occupies on a recipient shard at protocol `version`: the item, plus its payload for
/// each further recipient. From version 2 on, a large body is stored once for all recipients.
fn stored_bytes(item: &OutboxItem, version: u32) -> usize {
    let shared = version >= 2 && item.body.len() >= SHARED_BODY_BYTES;
    let body = if shared { 0 } else { item.body.len() };
    let each = body + item.change.as_ref().map_or(0, Message::encoded_len);
    item.encoded_len() + each * item.recipients.len().saturating_sub(1)
}

/// Send state of one outbox.
#[derive(Debug)]
struct Pump {
    /// Last sequence removed from the outbox.
    trimmed: u64,
    acked: u64,
    sent: u64,
    resend_at: Duration,
    /// Maximum batches in flight. Drops to 1 after a timeout.
    window: u64,
    /// Selects the recipient's member to try when its leader is unknown.
    next_member: usize,
    trim_at: Option<Duration>,
    trimming: bool,
    in_flight: InFlight,
    spans: ForwardSpans,
}

/// Locates the nodes of a shard.
pub(crate) trait ShardLocator {
    /// Returns the shard's leader, if known.
    fn leader(&self, shard: u32) -> Option<u64>;
    /// Returns the shard's members.
    fn members(&self, shard: u32) -> &[u64];
}

/// The outboxes of one shard that this node leads.
#[derive(Debug)]
pub(crate) struct Outbox {
    shard: u32,
    batch: u64,
    /// Maximum bytes in flight to one shard, measured as stored there. `None` means unlimited.
    pub(crate) bytes_max: Option<usize>,
    resend: Duration,
    pumps: BTreeMap<u32, Pump>,
    /// The traced messages that were committed on this shard. Followers keep them too.
    pub(crate) traces: MessageTraces,
}

impl Outbox {
    pub(crate) const fn new(shard: u32, batch: usize, bytes_max: Option<usize>, resend: Duration) -> Self {
        Self {
            shard,
            batch: batch as u64,
            bytes_max,
            resend,
            pumps: BTreeMap::new(),
            traces: MessageTraces::new(shard),
        }
    }

    /// Initializes the send state from the state machine after this node becomes leader.
    pub(crate) fn start(&mut self, machine: &Machine, now: Duration) -> Result<(), ChatError> {
        self.pumps.clear();
        for outbox in machine.outbox_shards()? {
            let pump = Pump::new(outbox.trimmed_through, self.bytes_max, now);
            self.pumps.insert(outbox.to_shard, pump);
        }
        Ok(())
    }

    pub(crate) fn stop(&mut self) {
        self.pumps.clear();
    }

    /// Sends as many items to shard `to` as the window allows.
    pub(crate) fn pump(
        &mut self,
        to: u32,
        machine: &Machine,
        locator: &impl ShardLocator,
        net: &mut Net,
        now: Duration,
    ) -> Result<(), ChatError> {
        let fresh = || Pump::new(0, self.bytes_max, now);
        let pump = self.pumps.entry(to).or_insert_with(fresh);
        // The recipient may be on another version. It enforces its own limit.
        let stored_bytes = |item: &OutboxItem| stored_bytes(item, machine.version());
        while pump.sent - pump.acked < self.batch * pump.window {
            let mut items = machine.outbox_pending(to, pump.sent, self.batch as usize)?;
            // The rest is sent after the recipient acknowledges some items.
            items.truncate(pump.in_flight.fitting(items.iter().map(stored_bytes)));
            let Some(last) = items.last().map(|item| item.outbox_sequence) else {
                break;
            };
            if pump.sent == pump.acked {
                pump.resend_at = now + self.resend;
            }
            pump.sent = last;
            for item in &items {
                pump.in_flight.sent(item.outbox_sequence, stored_bytes(item));
            }
            let members = locator.members(to);
            let node = match locator.leader(to) {
                Some(leader) => leader,
                None if members.is_empty() => break,
                None => members[pump.next_member % members.len()],
            };
            let tags = pump.spans.sent(&items, to, &self.traces);
            let batch = OutboxBatch {
                from_shard: self.shard,
                to_shard: to,
                items,
            };
            net.send_traced(node, to, peer_message::Message::Outbox(batch), tags);
        }
        Ok(())
    }

    /// Records that the recipient has committed everything up to `ack.through`.
    pub(crate) fn acknowledged(&mut self, ack: OutboxAck, now: Duration) {
        if let Some(pump) = self.pumps.get_mut(&ack.to_shard)
            && ack.through > pump.acked
        {
            pump.acked = ack.through;
            pump.in_flight.acknowledged(ack.through);
            pump.spans.acknowledged(ack.through);
            pump.sent = pump.sent.max(ack.through);
            pump.window = WINDOW_BATCHES;
            pump.resend_at = now + self.resend;
            pump.trim_at = pump.trim_at.or(Some(now + TRIM_AFTER));
        }
    }

    /// Rewinds the outboxes whose batches were not acknowledged in time, and returns their recipient shards for a
    /// resend.
    pub(crate) fn overdue(&mut self, now: Duration) -> Vec<u32> {
        let mut overdue = Vec::new();
        for (to, pump) in &mut self.pumps {
            if pump.sent > pump.acked && now >= pump.resend_at {
                pump.sent = pump.acked;
                pump.in_flight.reset();
                pump.window = 1;
                pump.next_member = pump.next_member.wrapping_add(1);
                overdue.push(*to);
            }
        }
        overdue
    }

    /// Returns the outboxes that are due for trimming, with the sequence to trim to. Each is returned once until
    /// [`Outbox::trimmed`] is called.
    pub(crate) fn due_for_trim(&mut self, now: Duration) -> Vec<(u32, u64)> {
        let mut due = Vec::new();
        for (to, pump) in &mut self.pumps {
            let enough = pump.acked - pump.trimmed >= TRIM_ITEMS || pump.trim_at.is_some_and(|at| now >= at);
            if enough && !pump.trimming && pump.acked > pump.trimmed {
                pump.trimming = true;
                pump.trim_at = None;
                due.push((*to, pump.acked));
            }
        }
        due
    }

    /// Records the end of a trim. `through` is `None` if it failed.
    pub(crate) fn trimmed(&mut self, to: u32, through: Option<u64>, now: Duration) {
        if let Some(pump) = self.pumps.get_mut(&to) {
            pump.trimming = false;
            pump.trimmed = pump.trimmed.max(through.unwrap_or_default());
            if pump.trimmed < pump.acked {
                pump.trim_at = pump.trim_at.or(Some(now + TRIM_AFTER));
            }
        }
    }
}

impl Pump {
    const fn new(trimmed: u64, bytes_max: Option<usize>, now: Duration) -> Self {
        Self {
            in_flight: InFlight::new(bytes_max),
            spans: ForwardSpans::new(),
            trimmed,
            acked: trimmed,
            sent: trimmed,
            resend_at: now,
            window: WINDOW_BATCHES,
            next_member: 0,
            trim_at: None,
            trimming: false,
        }
    }
}

/// A shard leader's receive state for another shard's outbox.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Intake {
    /// Last sequence that was proposed or accepted.
    pub(crate) proposed: u64,
    /// The node that sent the last batch, which receives the acknowledgements.
    pub(crate) origin: u64,
    /// This shard's protocol version.
    pub(crate) version: u32,
    /// When the next item's recipient was found full, and whether any space has been freed since.
    full: Option<(Duration, bool)>,
}

/// What to do with a received batch.
#[derive(Debug, PartialEq)]
pub(crate) enum BatchAction {
    /// Nothing can be proposed: reply with the last accepted sequence.
    Acknowledge,
    /// All new items are already proposed.
    Wait,
    /// Propose these items.
    Propose(Vec<OutboxItem>),
}

impl Intake {
    /// Records that items were accepted only up to `accepted`. The next item's recipient is full, so all later
    /// proposals fail too.
    pub(crate) fn mark_full(&mut self, accepted: u64, now: Duration) {
        self.proposed = accepted;
        self.full = Some((now, false));
    }

    /// Records that all proposed items were accepted.
    pub(crate) const fn clear_full(&mut self) {
        self.full = None;
    }

    /// Records that space was freed. Only a new proposal shows whether it was freed for the blocked recipient.
    pub(crate) const fn note_space_freed(&mut self) {
        if let Some((_, space_freed)) = &mut self.full {
            *space_freed = true;
        }
    }

    fn is_full(&self, now: Duration) -> bool {
        self.full.is_some_and(|(since, space_freed)| {
            let retry = if space_freed { FULL_RETRY_MIN } else { FULL_RETRY };
            now < since + retry
        })
    }

    /// Decides what to do with a batch, given the last sequence that the state machine has `accepted`. Proposes at most
    /// `bytes_max` at once, regardless of the sender's limit. The sender resends the rest.
    pub(crate) fn decide(
        &self,
        items: Vec<OutboxItem>,
        accepted: u64,
        bytes_max: Option<usize>,
        now: Duration,
    ) -> BatchAction {
        if self.is_full(now) {
            return BatchAction::Acknowledge;
        }
        let known = accepted.max(self.proposed);
        match items.last() {
            Some(last) if last.outbox_sequence > known => {}
            Some(last) if last.outbox_sequence > accepted => return BatchAction::Wait,
            _ => return BatchAction::Acknowledge,
        }
        let mut fresh: Vec<_> = items.into_iter().filter(|item| item.outbox_sequence > known).collect();
        let sizes = fresh.iter().map(|item| stored_bytes(item, self.version));
        fresh.truncate(InFlight::new(bytes_max).fitting(sizes));
        let expected = (known + 1..).zip(&fresh);
        if { expected }.all(|(sequence, item)| item.outbox_sequence == sequence) {
            BatchAction::Propose(fresh)
        } else {
            BatchAction::Acknowledge
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(range: std::ops::RangeInclusive<u64>) -> Vec<OutboxItem> {
        range
            .map(|outbox_sequence| OutboxItem {
                outbox_sequence,
                ..Default::default()
            })
            .collect()
    }

    #[test]
    fn batch_is_proposed_once_and_without_gaps() {
        let intake = Intake {
            proposed: 5,
            origin: 1,
            ..Intake::default()
        };
        let now = Duration::ZERO;
        assert_eq!(intake.decide(items(1..=3), 3, None, now), BatchAction::Acknowledge);
        assert_eq!(intake.decide(items(2..=5), 3, None, now), BatchAction::Wait);
        assert_eq!(
            intake.decide(items(2..=7), 3, None, now),
            BatchAction::Propose(items(6..=7))
        );
        assert_eq!(
            intake.decide(items(7..=8), 3, None, now),
            BatchAction::Acknowledge,
            "a gap"
        );
        assert_eq!(
            intake.decide(items(9..=9), 8, None, now),
            BatchAction::Propose(items(9..=9))
        );
        assert_eq!(intake.decide(Vec::new(), 3, None, now), BatchAction::Acknowledge);
    }

    /// Returns how many of nine items with the given body size and recipient count are proposed at once.
    fn proposed_count(version: u32, body_bytes: usize, bytes_max: Option<usize>, recipients: u64) -> usize {
        let item = |outbox_sequence| OutboxItem {
            outbox_sequence,
            body: vec![0; body_bytes].into(),
            recipients: (0..recipients).collect(),
            ..OutboxItem::default()
        };
        let intake = Intake {
            version,
            ..Intake::default()
        };
        match intake.decide((1..=9).map(item).collect(), 0, bytes_max, Duration::ZERO) {
            BatchAction::Propose(items) => items.len(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn byte_limit_counts_every_stored_copy() {
        for version in [1, 2] {
            // An oversized item is still accepted.
            let counts = [1, 6, 200].map(|recipients| proposed_count(version, 1000, Some(20_000), recipients));
            assert_eq!(counts, [9, 3, 1]);
            assert_eq!(proposed_count(version, 1000, None, 200), 9);
        }
        // From version 2 on, a large body is stored once.
        assert_eq!(proposed_count(1, 2000, Some(20_000), 6), 1);
        assert_eq!(proposed_count(2, 2000, Some(20_000), 6), 9);
        assert_eq!(proposed_count(2, 4000, Some(20_000), 200), 4);
    }

    #[test]
    fn full_recipient_delays_next_proposal() {
        let ms = Duration::from_millis;
        let mut intake = Intake {
            proposed: 8,
            ..Intake::default()
        };
        intake.mark_full(3, ms(100));
        assert_eq!(intake.decide(items(4..=8), 3, None, ms(2099)), BatchAction::Acknowledge);
        assert_eq!(
            intake.decide(items(4..=8), 3, None, ms(2100)),
            BatchAction::Propose(items(4..=8))
        );
        intake.note_space_freed();
        assert_eq!(intake.decide(items(4..=8), 3, None, ms(399)), BatchAction::Acknowledge);
        assert_eq!(
            intake.decide(items(4..=8), 3, None, ms(400)),
            BatchAction::Propose(items(4..=8))
        );
        intake.mark_full(3, ms(400));
        assert_eq!(
            intake.decide(items(4..=8), 3, None, ms(700)),
            BatchAction::Acknowledge,
            "the space was freed for another recipient"
        );
        intake.clear_full();
        assert_eq!(
            intake.decide(items(4..=8), 3, None, ms(700)),
            BatchAction::Propose(items(4..=8))
        );
    }

    #[test]
    fn outbox_is_trimmed_by_count_or_timeout() {
        let ms = Duration::from_millis;
        let ack = |through| OutboxAck {
            from_shard: 0,
            to_shard: 2,
            through,
        };
        let mut outbox = Outbox::new(0, 128, None, ms(150));
        outbox.pumps.insert(2, Pump::new(0, None, ms(0)));
        outbox.acknowledged(ack(10), ms(0));
        assert!(outbox.due_for_trim(ms(50)).is_empty());
        assert_eq!(outbox.due_for_trim(ms(100)), [(2, 10)]);
        outbox.acknowledged(ack(400), ms(100));
        assert!(outbox.due_for_trim(ms(300)).is_empty(), "one at a time");
        outbox.trimmed(2, Some(10), ms(300));
        assert_eq!(outbox.due_for_trim(ms(300)), [(2, 400)]);
        outbox.trimmed(2, None, ms(301));
        assert!(outbox.due_for_trim(ms(302)).len() == 1, "a failed trim is tried again");
    }

    #[test]
    fn unacked_batch_is_resent_to_another_member() {
        let ms = Duration::from_millis;
        let mut outbox = Outbox::new(0, 128, None, ms(150));
        let mut pump = Pump::new(7, None, ms(0));
        pump.sent = 20;
        pump.resend_at = ms(150);
        outbox.pumps.insert(2, pump);
        assert!(outbox.overdue(ms(149)).is_empty());
        assert_eq!(outbox.overdue(ms(150)), [2]);
        let pump = &outbox.pumps[&2];
        assert_eq!((pump.sent, pump.window, pump.next_member), (7, 1, 1));
        assert!(outbox.overdue(ms(500)).is_empty(), "nothing is in flight");
    }
}
