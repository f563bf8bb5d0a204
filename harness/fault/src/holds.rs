//! Tracks overlapping faults of one kind, so that healing one leaves the others in effect.

use std::{any::Any, collections::BTreeMap};

use firedrill_core::target::NodeName;

/// The value that each fault holds on its nodes, by fault ID.
#[derive(Default)]
pub(crate) struct Holds(BTreeMap<String, (Vec<NodeName>, Box<dyn Any + Send>)>);

impl Holds {
    pub(crate) fn hold(&mut self, id: &str, nodes: &[NodeName], value: impl Any + Send) {
        self.0.insert(id.to_owned(), (nodes.to_vec(), Box::new(value)));
    }

    pub(crate) fn release(&mut self, id: &str) {
        self.0.remove(id);
    }

    /// Returns the values of type `T` that faults hold on `node`.
    pub(crate) fn on<T: Any + Clone>(&self, node: &NodeName) -> Vec<T> {
        let held = self.0.values().filter(|(nodes, _)| nodes.contains(node));
        held.filter_map(|(_, value)| value.downcast_ref().cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_held_until_the_last_fault_releases_it() {
        let (mut holds, nodes) = (Holds::default(), ["n1", "n2"].map(str::to_owned));
        let held = |holds: &Holds| nodes.each_ref().map(|node| holds.on::<u8>(node));
        holds.hold("1", &nodes, 50_u8);
        holds.hold("2", &nodes[..1], 20_u8);
        holds.hold("3", &nodes, "another kind");
        assert_eq!(held(&holds), [vec![50, 20], vec![50]]);
        holds.release("1");
        holds.release("1");
        assert_eq!(held(&holds), [vec![20], vec![]]);
    }
}
