//! Keeps a Compose project away from resources that existed before the run.
//!
//! A project name scopes only the names that Compose generates. Fixed names are replaced through an override file. Whatever
//! cannot be renamed is refused unless the scenario lists it in `use_existing`.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

/// Returns the override file that confines `config`, the output of `compose config`, to `project`.
/// Relative paths in `use_existing` start at `dir`.
///
/// # Errors
/// Names every outside resource that `use_existing` does not list, and every entry that matches nothing.
pub(super) fn overrides(config: &Value, project: &str, dir: &Path, use_existing: &[String]) -> Result<Value, String> {
    let mut access = Access {
        dir,
        allowed: use_existing,
        used: BTreeSet::new(),
        problems: Vec::new(),
    };
    let mut overrides = json!({ "services": {} });
    if let Some(version) = config.get("version") {
        overrides["version"] = version.clone();
    }
    for (section, kind) in [("volumes", "volume"), ("networks", "network")] {
        for (key, resource) in entries(&config[section]) {
            let name = resource["name"].as_str();
            if resource["external"] == true || resource["external"].is_object() {
                access.require(&format!("external {kind}"), name.unwrap_or(key));
            } else if name.is_some_and(|name| access.allows(name)) {
                // Compose never creates, recreates or labels an external resource.
                overrides[section][key] = json!({ "external": true, "name": name });
            } else {
                if kind == "volume" {
                    access.check_driver(key, resource);
                }
                // Compose 1.29 replaces these definitions instead of merging them, so repeat all fields.
                overrides[section][key] = resource.clone();
                overrides[section][key]["name"] = format!("{project}_{key}").into();
            }
        }
    }
    for (name, service) in entries(&config["services"]) {
        access.check_service(name, service);
        if let Some(fixed) = service.get("container_name") {
            let changes = &mut overrides["services"][name];
            changes["container_name"] = format!("{project}-{name}").into();
            // Other services may use the fixed name as a host name.
            for network in networks(service) {
                changes["networks"][network] = json!({ "aliases": [fixed] });
            }
        }
        if let Some(builder) = image_builder(config, name) {
            overrides["services"][name]["image"] = format!("{project}:{builder}").into();
        }
    }
    for unused in use_existing
        .iter()
        .filter(|entry| !access.used.contains(entry.as_str()))
    {
        access.problems.push(format!(
            "`use_existing` lists `{unused}`, which matches nothing that needs it; correct or remove it"
        ));
    }
    if access.problems.is_empty() {
        Ok(overrides)
    } else {
        Err(access.problems.join("\n"))
    }
}

/// Matches the outside resources of a Compose file against `use_existing`.
struct Access<'a> {
    dir: &'a Path,
    allowed: &'a [String],
    used: BTreeSet<&'a str>,
    problems: Vec<String>,
}

impl Access<'_> {
    fn allows(&mut self, resource: &str) -> bool {
        let resolve = |path: &str| {
            let path = self.dir.join(path);
            path.canonicalize().unwrap_or(path)
        };
        let matches = |entry: &&String| {
            *entry == resource
                || (resource.contains('/') && entry.contains(['/', '.']) && resolve(entry) == resolve(resource))
        };
        let entry = self.allowed.iter().find(matches);
        self.used.extend(entry.map(String::as_str));
        entry.is_some()
    }

    fn require(&mut self, kind: &str, resource: &str) {
        if !self.allows(resource) {
            self.problems.push(format!(
                "{kind} `{resource}` is not created by the run; remove it or list it in `use_existing`"
            ));
        }
    }

    /// Checks driver options, which can attach a new volume to existing storage.
    fn check_driver(&mut self, key: &str, volume: &Value) {
        let options = &volume["driver_opts"];
        if volume["driver"].as_str().is_some_and(|driver| driver != "local") {
            // Unlike the local driver, a plugin may delete that storage together with the volume.
            if entries(options).next().is_some() {
                self.problems.push(format!("volume `{key}` has plugin options that may refer to existing storage; declare it external and list it in `use_existing`"));
            }
        } else if let Some(device) = options["device"].as_str()
            && options["type"] != "tmpfs"
        {
            self.require("volume device", device);
        }
    }

    fn check_service(&mut self, name: &str, service: &Value) {
        for source in items(&service["volumes"]).filter_map(writable_bind) {
            if !self.allows(source) {
                self.problems.push(format!("service `{name}` can write to `{source}`; mount it read-only, use a volume, or list it in `use_existing`"));
            }
        }
        for device in items(&service["devices"]) {
            if let Some(source) = device["source"].as_str().or_else(|| device.as_str().map(first_field)) {
                self.require("device", source);
            }
        }
        let shared = items(&service["volumes_from"]).chain(["network_mode", "pid", "ipc"].map(|key| &service[key]));
        let containers = shared.filter_map(|it| it.as_str()?.strip_prefix("container:"));
        for container in containers.chain(items(&service["external_links"]).filter_map(Value::as_str)) {
            self.require("container", first_field(container));
        }
        if let Some(network) = service["network_mode"].as_str()
            && !matches!(
                first_field(network),
                "none" | "bridge" | "default" | "service" | "container"
            )
        {
            self.require("network", network);
        }
        // An override can only append to this list.
        for tag in items(&service["build"]["tags"]).filter_map(Value::as_str) {
            self.require("image tag", tag);
        }
    }
}

/// Returns the host path of a writable bind mount, given in the short or the long syntax.
fn writable_bind(mount: &Value) -> Option<&str> {
    let Some(short) = mount.as_str() else {
        return mount["source"]
            .as_str()
            .filter(|_| mount["type"] == "bind" && mount["read_only"] != true);
    };
    let (source, rest) = short.split_once(':')?;
    let read_only = rest.split([':', ',']).skip(1).any(|option| option == "ro");
    (source.starts_with(['/', '.', '~']) && !read_only).then_some(source)
}

/// Returns the service that builds the image of service `name`, or `None` if that image is not built.
fn image_builder<'a>(config: &'a Value, name: &'a str) -> Option<&'a str> {
    let service = &config["services"][name];
    if service.get("build").is_some() {
        return Some(name);
    }
    let image = |service: &'a Value| service["image"].as_str().map(|tag| tag.trim_end_matches(":latest"));
    let wanted = image(service)?;
    entries(&config["services"])
        .find_map(|(name, other)| (other.get("build").is_some() && image(other) == Some(wanted)).then_some(name))
}

fn networks(service: &Value) -> Vec<&str> {
    let mut networks: Vec<&str> = entries(&service["networks"]).map(|(name, _)| name).collect();
    if networks.is_empty() && service.get("network_mode").is_none() {
        networks.push("default");
    }
    networks
}

fn first_field(text: &str) -> &str {
    text.split_once(':').map_or(text, |(first, _)| first)
}

/// Iterates over a mapping; any other value is empty.
pub(super) fn entries(map: &Value) -> impl Iterator<Item = (&str, &Value)> {
    map.as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| (key.as_str(), value))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn isolate(yaml: &str, use_existing: &[&str]) -> Result<Value, String> {
        let allowed: Vec<String> = use_existing.iter().map(|it| (*it).to_owned()).collect();
        overrides(
            &serde_saphyr::from_str(yaml).unwrap(),
            "run",
            Path::new("/app"),
            &allowed,
        )
    }

    #[test]
    fn outside_resources_need_an_opt_in() {
        for (yaml, entry) in [
            ("volumes: {v: {external: true, name: data}}", "data"),
            ("networks: {data: {external: true}}", "data"),
            ("volumes: {v: {driver_opts: {o: bind, device: /data}}}", "/data"),
            ("services: {s: {volumes: ['/app/data:/ro:rw']}}", "./data"),
            ("services: {s: {volumes: [{type: bind, source: /data}]}}", "/data"),
            ("services: {s: {volumes_from: ['container:data:ro']}}", "data"),
            ("services: {s: {network_mode: 'container:data'}}", "data"),
            ("services: {s: {network_mode: data}}", "data"),
            ("services: {s: {external_links: ['data:db']}}", "data"),
            ("services: {s: {devices: ['/dev/data:/dev/x']}}", "/dev/data"),
            ("services: {s: {devices: [{source: /dev/data}]}}", "/dev/data"),
            ("services: {s: {build: {tags: [data]}}}", "data"),
        ] {
            let error = isolate(yaml, &[]).expect_err(yaml);
            assert!(error.contains("data`") && error.contains("use_existing"), "{error}");
            isolate(yaml, &[entry]).expect(yaml);
        }
        isolate("volumes: {v: {driver: nas, driver_opts: {share: data}}}", &[]).unwrap_err();
    }

    #[test]
    fn private_and_read_only_mounts_need_no_opt_in() {
        let yaml = "
volumes: {v: {driver_opts: {type: tmpfs, device: tmpfs}}}
services: {s: {volumes: ['v:/v:rw', /anonymous, '/a:/a:z,ro', {type: bind, source: /b, read_only: true}]}}";
        isolate(yaml, &[]).unwrap();
        assert!(isolate(yaml, &["typo"]).unwrap_err().contains("`typo`"));
    }

    #[test]
    fn built_images_get_a_tag_of_the_run() {
        let yaml = "services: {web: {build: {}, image: app}, worker: {image: 'app:latest'}, db: {image: db}}";
        let expected = json!({ "web": { "image": "run:web" }, "worker": { "image": "run:web" } });
        assert_eq!(isolate(yaml, &[]).unwrap()["services"], expected);
    }
}
