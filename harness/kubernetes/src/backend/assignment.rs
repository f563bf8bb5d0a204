//! Decides which pod is which node. A node keeps its pod, by UID, until that pod is gone.

use std::collections::{BTreeMap, BTreeSet};

use crate::pod::{self, Pod};

/// The pods that match a system's selector, and the nodes that they belong to.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    /// By UID.
    pub(super) pods: BTreeMap<String, Pod>,
    slots: Vec<Slot>,
    /// The controllers of the attached pods, by kind and name. `None` for a deployed system.
    owners: Option<BTreeSet<(String, String)>>,
}

#[derive(Debug)]
struct Slot {
    node: String,
    /// The name of its latest pod, which a StatefulSet reuses.
    pod_name: Option<String>,
    uid: Option<String>,
}

impl Assignment {
    /// Lets only the controllers of `pods` replace them.
    pub(super) fn restrict_to_owners_of(&mut self, pods: &[Pod]) {
        self.owners = Some(pods.iter().filter_map(owner).collect());
    }

    fn is_own(&self, pod: &Pod) -> bool {
        let is_listed = |owners: &BTreeSet<_>| owner(pod).is_some_and(|it| owners.contains(&it));
        self.owners.as_ref().is_none_or(is_listed)
    }

    /// Returns a pod that may be part of the system, but is no node and is not waiting to replace one.
    pub(super) fn foreign_pod(&self) -> Option<&Pod> {
        let live = || self.pods.values().filter(|pod| !pod.is_terminating());
        let is_crowded = live().count() > self.slots.len();
        live().find(|pod| !self.is_own(pod) || (is_crowded && !self.is_taken(pod)))
    }

    fn is_taken(&self, pod: &Pod) -> bool {
        self.slots.iter().any(|it| it.uid.as_deref() == Some(pod.uid()))
    }

    /// Adds a node. Without `pod_name`, it takes the first pod that is free.
    pub(super) fn add(&mut self, node: &str, pod_name: Option<String>) {
        let node = node.to_owned();
        self.slots.push(Slot {
            node,
            pod_name,
            uid: None,
        });
    }

    /// Gives the free pods to nodes without one. Returns the pod of every node.
    pub(super) fn update(&mut self) -> Vec<(String, Option<Pod>)> {
        self.pods.retain(|_, pod| !pod.is_finished());
        for slot in &mut self.slots {
            slot.uid.take_if(|uid| !self.pods.contains_key(uid));
        }
        let is_free = |pod: &&Pod| !pod.is_terminating() && !self.is_taken(pod) && self.is_own(pod);
        let mut free: Vec<Pod> = self.pods.values().filter(is_free).cloned().collect();
        pod::sort(&mut free);
        for pod in free {
            let by_name = self
                .slots
                .iter()
                .position(|it| it.pod_name.as_deref() == Some(pod.name()));
            let fits = |it: &Slot| it.uid.is_none() && (it.pod_name.is_none() || pod.stateful_set().is_none());
            let index = by_name.or_else(|| self.slots.iter().position(fits));
            if let Some(slot) = index.map(|index| &mut self.slots[index]).filter(|it| it.uid.is_none()) {
                (slot.pod_name, slot.uid) = (Some(pod.name().to_owned()), Some(pod.uid().to_owned()));
            }
        }
        let pod_of = |slot: &Slot| self.pods.get(slot.uid.as_ref()?).cloned();
        self.slots.iter().map(|it| (it.node.clone(), pod_of(it))).collect()
    }
}

fn owner(pod: &Pod) -> Option<(String, String)> {
    pod.owner().map(|(kind, name)| (kind.to_owned(), name.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Replaces the pods with `pods`, each `NAME/UID`, and returns each node's UID.
    fn assign(assignment: &mut Assignment, owner: &str, pods: &[&str]) -> Vec<String> {
        let pod = |text: &&str| {
            let (name, uid) = text.split_once('/').unwrap();
            let owners = json!([{ "controller": true, "kind": owner, "name": "db" }]);
            let pod = json!({ "metadata": { "name": name, "uid": uid, "ownerReferences": owners } });
            (uid.to_owned(), Pod(pod))
        };
        assignment.pods = pods.iter().map(pod).collect();
        let uids = assignment.update().into_iter();
        uids.map(|(_, pod)| pod.map_or("-".to_owned(), |it| it.uid().to_owned()))
            .collect()
    }

    fn nodes() -> Assignment {
        let mut assignment = Assignment::default();
        ["n1", "n2", "n3"].iter().for_each(|node| assignment.add(node, None));
        assignment
    }

    #[test]
    fn stateful_pod_returns_to_its_own_node() {
        let mut it = nodes();
        assert_eq!(assign(&mut it, "StatefulSet", &["db-10/a", "db-9/b"]), ["b", "a", "-"]);
        assert_eq!(assign(&mut it, "StatefulSet", &["db-11/c"]), ["-", "-", "c"]);
        assert_eq!(assign(&mut it, "StatefulSet", &["db-10/d", "db-11/c"]), ["-", "d", "c"]);
    }

    #[test]
    fn surge_pod_waits_until_a_node_has_lost_its_pod() {
        let mut it = nodes();
        assert_eq!(assign(&mut it, "ReplicaSet", &["p/a", "q/b", "r/c"]), ["a", "b", "c"]);
        assert_eq!(
            assign(&mut it, "ReplicaSet", &["p/a", "q/b", "r/c", "k/d"]),
            ["a", "b", "c"]
        );
        assert_eq!(it.foreign_pod().map(Pod::name), Some("k"));
        assert_eq!(assign(&mut it, "ReplicaSet", &["p/a", "r/c", "k/d"]), ["a", "d", "c"]);
        assert_eq!(it.foreign_pod(), None);
    }

    #[test]
    fn pod_of_another_controller_never_becomes_a_node() {
        let mut it = nodes();
        assign(&mut it, "StatefulSet", &["db-0/a"]);
        it.restrict_to_owners_of(&Vec::from_iter(it.pods.values().cloned()));
        assert_eq!(assign(&mut it, "Job", &["backup/b"]), ["-", "-", "-"]);
        assert_eq!(it.foreign_pod().map(Pod::name), Some("backup"));
        assert_eq!(assign(&mut it, "StatefulSet", &["db-0/c"]), ["c", "-", "-"]);
    }
}
