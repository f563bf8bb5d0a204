//! Zone affinity for users. If a client group has home shards, phone numbers and pairs are chosen so that those shards
//! hold the accounts and conversations, where possible.

use std::ops::Range;

use rand_chacha::ChaCha8Rng;

use super::{
    ClientGroup,
    population::{PARTNERS, Population, SimulatedUser, shuffle},
};

/// Number of suffixes tried to find a phone number on a home shard.
const TRIES: usize = 100;

/// Returns whether no client group has home shards.
pub(super) fn is_disabled(groups: &[ClientGroup]) -> bool {
    groups.iter().all(|group| group.home.is_empty())
}

/// Returns `phone` with a suffix that places it on a home shard of `group`, or unchanged if the group has none.
pub(super) fn phone(group: &ClientGroup, phone: String) -> String {
    if group.home.is_empty() {
        return phone;
    }
    let local = |phone: &String| group.home.contains(&group.client.shard_of_phone(phone));
    let mut tries = (0..TRIES).map(|end| format!("{phone}{end:02}"));
    tries.find(local).unwrap_or_else(|| format!("{phone}00"))
}

/// Returns whether `shard` is a home shard of both users. Always true without zone affinity.
pub(super) fn is_local(groups: &[ClientGroup], a: &SimulatedUser, b: &SimulatedUser, shard: &str) -> bool {
    is_disabled(groups) || (a.group == b.group && groups[a.group].home.contains(shard))
}

/// Returns pairs among `people` whose conversations are on their home shards, a few per user on average. A user with no
/// such partner sends nothing. Empty without zone affinity.
pub(super) fn pairs(
    groups: &[ClientGroup],
    population: &Population,
    people: Range<usize>,
    rng: &mut ChaCha8Rng,
) -> Vec<(usize, usize)> {
    let mut pairs = Vec::new();
    if is_disabled(groups) {
        return pairs;
    }
    for (number, group) in groups.iter().enumerate() {
        let of_group = |person: &usize| population.users[*person].group == number;
        let members: Vec<usize> = people.clone().filter(of_group).collect();
        let mut local = Vec::new();
        for (index, a) in members.iter().enumerate() {
            for b in &members[index + 1..] {
                let (one, other) = (&population.users[*a], &population.users[*b]);
                let (_, shard) = group.client.conversation(one.user, other.user);
                if is_local(groups, one, other, &shard) {
                    local.push((*a, *b));
                }
            }
        }
        shuffle(&mut local, rng);
        local.truncate(members.len() * PARTNERS);
        pairs.extend(local);
    }
    shuffle(&mut pairs, rng);
    pairs
}
