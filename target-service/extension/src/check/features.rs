//! Checks self-destructing messages, stories, files, encrypted messages and pinned chats.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use firedrill_analysis::{
    checks::{CheckAccumulator, Checker, describe::timestamp, register_checker},
    window::{History, SystemView},
};
use firedrill_core::{base::Nanos, history::Class};

use crate::{
    history::{FeatureEvent, Observation, Place},
    workload::class,
};

/// The service's agreed time can be off by 250 ms, both when it sets an expiry and when it enforces it.
pub(crate) const EXPIRY_TOLERANCE: Duration = Duration::from_millis(500);
/// A restore stops the nodes within this time.
const RESTORE_STOP: Duration = Duration::from_secs(1);

/// A check on the events of some classes of load.
pub(crate) struct FeatureCheck {
    name: &'static str,
    description: &'static str,
    classes: &'static [Class],
    rule: fn(&Evidence<'_>, &mut CheckAccumulator),
}

register_checker!(FeatureCheck {
    name: "early-expiry",
    description: "a self-destructing message or a story is readable, unchanged, until it expires",
    classes: &[class::SELF_DESTRUCT, class::STORY],
    rule: while_alive,
});
register_checker!(FeatureCheck {
    name: "late-expiry",
    description: "a self-destructing message or a story is never readable after it has expired",
    classes: &[class::SELF_DESTRUCT, class::STORY],
    rule: after_expiry,
});
register_checker!(FeatureCheck {
    name: "file-integrity",
    description: "an acknowledged file can be downloaded, with the hash that it was uploaded with, and an upload keeps its acknowledged chunks",
    classes: &[class::FILE],
    rule: files,
});
register_checker!(FeatureCheck {
    name: "decryption",
    description: "an acknowledged encrypted message decrypts to what was sent",
    classes: &[class::ENCRYPTED],
    rule: while_alive,
});
register_checker!(FeatureCheck {
    name: "key-reuse",
    description: "no one-time key is issued twice, not even after a restore",
    classes: &[class::ENCRYPTED],
    rule: keys,
});
register_checker!(FeatureCheck {
    name: "plaintext-leak",
    description: "no plaintext of an encrypted message is on the wire, or in a disk, backup or log",
    classes: &[class::ENCRYPTED],
    rule: canary,
});
register_checker!(FeatureCheck {
    name: "pin-convergence",
    description: "a user's devices see one sequence of pinned chats, which never goes back",
    classes: &[class::PIN],
    rule: pins,
});

struct Evidence<'a> {
    /// In order of completion.
    events: Vec<&'a FeatureEvent>,
    /// When each restore began, and the recovery point of its backup.
    restores: Vec<(Nanos, Option<Nanos>)>,
}

impl Evidence<'_> {
    /// Returns whether a restore before `read` may have undone `write`, which came after its backup.
    fn may_be_undone(&self, write: &FeatureEvent, read: &FeatureEvent) -> bool {
        self.restores.iter().any(|(began, point)| {
            point.is_some_and(|it| it < write.at) && write.began < began.plus(RESTORE_STOP) && *began < read.at
        })
    }
}

impl Checker for FeatureCheck {
    fn name(&self) -> &'static str {
        self.name
    }

    fn description(&self) -> &'static str {
        self.description
    }

    fn evaluate(&self, history: &History, system: &SystemView, tally: &mut CheckAccumulator) {
        let names = Vec::from_iter(self.classes.iter().map(|it| it.name()));
        let class = names.join("` or `");
        let mut events = Vec::from_iter(system.events::<FeatureEvent>().filter(|it| names.contains(&&*it.class)));
        let loads = history
            .plan()
            .loads
            .iter()
            .filter(|it| self.classes.contains(&it.class) && it.system == system.name)
            .count();
        if loads == 0 && events.is_empty() {
            return tally.if_not_exercised(&format!("there is no `{class}` load"));
        }
        events.sort_by_key(|it| it.at);
        let ends = Vec::from_iter(events.iter().filter_map(|it| match &it.observed {
            Observation::Finished { error } => Some(error.as_deref()),
            _ => None,
        }));
        if let Some(why) = ends
            .iter()
            .copied()
            .flatten()
            .next()
            .or((ends.len() < loads.max(1)).then_some("the run ended first"))
        {
            tally.inconclusive(|| format!("the final reads of the `{class}` load did not complete: {why}"));
        }
        (self.rule)(
            &Evidence {
                events,
                restores: history.restores(system),
            },
            tally,
        );
    }
}

struct Item<'a> {
    hash: u64,
    offered: Nanos,
    ttl: Option<Duration>,
    acknowledged: Option<&'a FeatureEvent>,
    /// When a read first found that it had expired.
    gone: Option<Nanos>,
    was_read: bool,
}

/// The part of an item's life that a read tests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    Alive,
    Expired,
}

impl Item<'_> {
    /// Returns what a read tests, if anything, and what is wrong with it. The lifetime began between the first offer and
    /// the acknowledgement.
    fn judge(
        &mut self,
        read: &FeatureEvent,
        hash: Option<u64>,
        evidence: &Evidence<'_>,
    ) -> Option<(Age, Option<String>)> {
        let ack = self.acknowledged.filter(|it| it.at <= read.began)?;
        self.was_read = true;
        if let Some(gone) = self.gone.filter(|it| *it < read.began) {
            return Some((
                Age::Expired,
                hash.map(|_| format!("was gone ({}), but is back", timestamp(gone))),
            ));
        }
        let must_live = self
            .ttl
            .is_none_or(|ttl| read.at.plus(EXPIRY_TOLERANCE) < self.offered.plus(ttl));
        let overdue = self
            .ttl
            .map(|ttl| read.began.since(ack.at.plus(ttl)))
            .filter(|it| *it > EXPIRY_TOLERANCE);
        Some(match (hash, overdue) {
            (Some(_), Some(by)) => (
                Age::Expired,
                Some(format!("is readable {} ms after its expiry", by.as_millis())),
            ),
            (Some(hash), None) => (
                Age::Alive,
                (hash != self.hash).then(|| format!("has the hash {hash:016x} instead of {:016x}", self.hash)),
            ),
            (None, _) if evidence.may_be_undone(ack, read) => return None,
            (None, _) if must_live => {
                let lifetime = self
                    .ttl
                    .map(|it| format!(" to last {} s", it.as_secs()))
                    .unwrap_or_default();
                (
                    Age::Alive,
                    Some(format!(
                        "was acknowledged{lifetime} ({}), but is gone",
                        timestamp(ack.at)
                    )),
                )
            }
            (None, _) => {
                self.gone.get_or_insert(read.at);
                (Age::Expired, None)
            }
        })
    }
}

fn while_alive(evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    items(Age::Alive, evidence, tally);
}

fn files(evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    while_alive(evidence, tally);
    let mut progress: BTreeMap<u64, (u32, &FeatureEvent)> = BTreeMap::new();
    for &event in &evidence.events {
        let (item, chunks) = match event.observed {
            Observation::Offered { item, .. } => {
                progress.insert(item, (0, event));
                continue;
            }
            Observation::Uploaded { item, chunks } => (item, chunks),
            _ => continue,
        };
        let before = progress.insert(item, (chunks.unwrap_or(0), event));
        let Some((acknowledged, _)) = before.filter(|it| !evidence.may_be_undone(it.1, event)) else {
            continue;
        };
        let at = || timestamp(event.at);
        tally.add_assertions(1);
        match chunks {
            // The response that said so may have been lost.
            None => tally.inconclusive(|| {
                format!(
                    "the upload of file {item} is gone ({}), perhaps for lack of space",
                    at()
                )
            }),
            Some(left) if left < acknowledged => tally.violated(event.at, || {
                format!(
                    "file {item} had {acknowledged} acknowledged chunks, but {left} are left ({})",
                    at()
                )
            }),
            Some(_) => {}
        }
    }
}

fn after_expiry(evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    tally.if_not_exercised("nothing expired during the run");
    items(Age::Expired, evidence, tally);
}

fn items(age: Age, evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    let (mut items, mut judged_ttls) = (BTreeMap::new(), BTreeSet::new());
    for &event in &evidence.events {
        let (item, judged) = match &event.observed {
            &Observation::Offered { item, hash, ttl_ms } => {
                let ttl = ttl_ms.map(Duration::from_millis);
                items.entry(item).or_insert(Item {
                    hash,
                    offered: event.at,
                    ttl,
                    acknowledged: None,
                    gone: None,
                    was_read: false,
                });
                continue;
            }
            Observation::Acknowledged { item } => {
                items
                    .entry(*item)
                    .and_modify(|it| it.acknowledged = it.acknowledged.or(Some(event)));
                continue;
            }
            Observation::Read { item, hash } => match items.get_mut(item) {
                Some(known) => (item, known.judge(event, *hash, evidence)),
                None => (item, hash.map(|_| (Age::Alive, Some("was never sent".to_owned())))),
            },
            Observation::Undecryptable { item, error } => {
                (item, Some((Age::Alive, Some(format!("does not decrypt: {error}")))))
            }
            _ => continue,
        };
        let Some((_, problem)) = judged.filter(|it| it.0 == age) else {
            continue;
        };
        tally.add_assertions(1);
        judged_ttls.extend(items.get(item).map(|it| it.ttl));
        if let Some(problem) = problem {
            tally.violated(event.at, || {
                format!("{} item {item} {problem} ({})", event.class, timestamp(event.at))
            });
        }
    }
    if items.values().all(|it| it.acknowledged.is_none()) {
        tally.inconclusive(|| "nothing that the load sent was acknowledged".to_owned());
    }
    if let Some((item, _)) = items.iter().find(|it| it.1.acknowledged.is_some() && !it.1.was_read) {
        tally.inconclusive(|| format!("item {item} was acknowledged, but never read"));
    }
    let is_unjudged = |it: &Item<'_>| age == Age::Alive && it.acknowledged.is_some() && !judged_ttls.contains(&it.ttl);
    if let Some((item, _)) = items.iter().find(|it| is_unjudged(it.1)) {
        tally.inconclusive(|| {
            format!("neither item {item} nor any like it was read in its lifetime; raise the load's rate")
        });
    }
}

fn keys(evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    let mut issued = BTreeMap::new();
    for event in &evidence.events {
        let Observation::KeyIssued { key } = event.observed else {
            continue;
        };
        tally.add_assertions(1);
        if let Some(first) = issued.insert(key, event.at) {
            tally.violated(event.at, || {
                format!(
                    "one-time key {key} was issued twice ({} and {})",
                    timestamp(first),
                    timestamp(event.at)
                )
            });
        }
    }
}

fn canary(evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    let mut unproven = vec![Place::Wire, Place::Files];
    for event in &evidence.events {
        let Observation::Searched {
            place,
            ciphertexts,
            leak,
            ..
        } = &event.observed
        else {
            continue;
        };
        tally.add_assertions(*ciphertexts);
        unproven.retain(|it| it != place || *ciphertexts == 0);
        if let Some(leak) = leak {
            tally.violated(event.at, || format!("the plaintext canary is in {leak}"));
        }
    }
    if !unproven.is_empty() {
        tally.inconclusive(|| format!("the search of {unproven:?} found no ciphertext either, so it proves nothing; the nodes' disks must be in the run's directory"));
    }
}

/// A version, its chats, and the event in which it first appeared.
type PinVersion<'a> = (u64, &'a Vec<u64>, &'a FeatureEvent);

fn pins(evidence: &Evidence<'_>, tally: &mut CheckAccumulator) {
    let mut offers = BTreeSet::new();
    let mut sequences: BTreeMap<u64, Vec<PinVersion<'_>>> = BTreeMap::new();
    for &event in &evidence.events {
        if let Observation::PinsOffered { user, version, chats } = &event.observed {
            offers.insert((user, version, chats));
        }
        let Observation::Pins {
            user,
            device,
            version,
            chats,
            offered,
        } = &event.observed
        else {
            continue;
        };
        tally.add_assertions(1);
        let sequence = sequences.entry(*user).or_default();
        while sequence.pop_if(|it| evidence.may_be_undone(it.2, event)).is_some() {}
        let place = sequence.binary_search_by_key(version, |it| it.0);
        let mut newer = sequence[place.map_or_else(|it| it, |it| it + 1)..].iter();
        let problem = if !offers.contains(&(user, version, chats)) && (*version > 0 || !chats.is_empty()) {
            "which no device proposed".to_owned()
        } else if let Some(other) = place.ok().map(|it| sequence[it].1).filter(|it| *it != chats) {
            format!("which was {other:?} before")
        } else if let Some((newer, _, seen)) = newer.find(|it| it.2.at < event.began) {
            format!("although version {newer} had been seen ({})", timestamp(seen.at))
        } else if *offered == version.checked_add(1) {
            "so its change was accepted and not made".to_owned()
        } else {
            place
                .err()
                .into_iter()
                .for_each(|it| sequence.insert(it, (*version, chats, event)));
            continue;
        };
        tally.violated(event.at, || {
            format!(
                "device {device} of user {user} got the pinned chats {chats:?} as version {version} ({}), {problem}",
                timestamp(event.at)
            )
        });
    }
}
