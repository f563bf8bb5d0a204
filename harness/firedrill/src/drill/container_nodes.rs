//! The testcontainers image or the running containers behind the nodes of a drill.

use std::collections::BTreeMap;

use firedrill_backend::ContainerTemplate;
use firedrill_system::SystemKind;
use serde_json::{Map, Value, json};

use super::{Error, Result};
use crate::plan::Plan;

/// The port that receives the load.
pub(super) const CLIENT: &str = "client";

/// What a builder knows about its containers and a scenario cannot express.
#[derive(Clone, Debug, Default)]
pub(super) struct ContainerNodes {
    pub(super) template: Option<ContainerTemplate>,
    /// The ids of running containers, by node.
    pub(super) ids: BTreeMap<String, String>,
}

impl ContainerNodes {
    /// Fetches the template's image, and adds the image's ports to the scenario section `system`.
    pub(super) async fn fetch_image(&self, system: &mut Map<String, Value>) -> Result {
        let Some(template) = &self.template else { return Ok(()) };
        let built_in = template.fetch().await;
        let built_in = built_in.map_err(|error| Error::Missing(error.to_string()))?;
        add_ports(system, &template.declared_ports(), &built_in)
    }

    /// Adds the template or the container ids to the system of `plan`.
    pub(super) fn add_to(self, plan: &mut Plan) -> Result {
        let Some(SystemKind::Command(system)) = plan
            .systems
            .iter_mut()
            .find(|it| it.name == crate::scenario::MAIN)
            .map(|system| &mut system.kind)
        else {
            return Ok(());
        };
        if let Some(template) = &self.template {
            let checked = template.check(system.nodes.len());
            checked.map_err(|error| Error::Invalid(error.to_string()))?;
            if !system.command.is_empty() {
                let message = "`command` would replace the command of the testcontainers image; use `with_cmd`, and \
                               pass placeholders with `Builder::env`";
                return Err(Error::Invalid(message.to_owned()));
            }
        }
        // A node without an id would be looked up by name, among containers that the test does not own.
        if !self.ids.is_empty() && !self.ids.keys().eq(system.nodes.keys()) {
            let message = "the attached containers are the nodes; remove the call to `nodes`";
            return Err(Error::Invalid(message.to_owned()));
        }
        for (node, id) in &self.ids {
            if let Some((other, _)) = self.ids.iter().find(|other| other.0 != node && other.1 == id) {
                return Err(Error::Invalid(format!(
                    "the nodes `{node}` and `{other}` are the same container; attach it once"
                )));
            }
        }
        (system.template, system.container_ids) = (self.template, self.ids);
        Ok(())
    }
}

/// Names the ports that a request declares and those in its Dockerfile, unless they have a name.
fn add_ports(system: &mut Map<String, Value>, declared: &[u16], built_in: &[u16]) -> Result {
    let listens = system.get("listens").and_then(Value::as_object);
    let mut listens = listens.cloned().unwrap_or_default();
    if !listens.contains_key(CLIENT) {
        let (([port, ..], _) | ([], [port])) = (declared, built_in) else {
            return Err(Error::Invalid(format!(
                "the port for the load is unknown, as the image exposes the TCP ports {built_in:?}; set it with \
                     `.listens(\"client\", PORT)`"
            )));
        };
        listens.insert(CLIENT.to_owned(), json!(port));
    }
    for port in declared.iter().chain(built_in) {
        if listens.values().all(|named| named != port) {
            listens.insert(format!("port-{port}"), json!(port));
        }
    }
    if let Some(ports) = system.entry("ports").or_insert_with(|| json!([])).as_array_mut() {
        let new: Vec<Value> = listens
            .keys()
            .map(|name| json!(name))
            .filter(|it| !ports.contains(it))
            .collect();
        ports.extend(new);
    }
    system.insert("listens".to_owned(), listens.into());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listens(mut system: Map<String, Value>, declared: &[u16], built_in: &[u16]) -> Result<Value> {
        add_ports(&mut system, declared, built_in)?;
        Ok(system["listens"].clone())
    }

    #[test]
    fn load_goes_to_the_chosen_or_first_declared_or_only_port() {
        let chosen = Map::from_iter([("listens".to_owned(), json!({ "client": 90 }))]);
        let both = json!({ "client": 90, "port-80": 80 });
        assert_eq!(listens(chosen, &[80, 90], &[]).unwrap(), both);
        assert_eq!(listens(Map::new(), &[90], &[80, 90]).unwrap(), both);
        assert_eq!(listens(Map::new(), &[], &[80]).unwrap(), json!({ "client": 80 }));
        for built_in in [&[][..], &[80, 90]] {
            let error = listens(Map::new(), &[], built_in).unwrap_err();
            assert!(error.to_string().contains(".listens("), "{error}");
        }
    }
}
