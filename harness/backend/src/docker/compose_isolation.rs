//! Isolates a Compose project from resources that existed before the run.
//!
//! A project name scopes only the names that Compose generates. Fixed names are replaced through an override file. A
//! resource that cannot be renamed is rejected unless the scenario lists it in `use_existing`.

use std::{collections::BTreeMap, path::Path};

use serde_json::{Value, json};

use crate::docker_api::error::IsolationError;

/// Returns the override file that confines `config`, the output of `compose config`, to `project`.
/// Relative paths in `use_existing` start at `dir`.
///
/// # Errors
/// Names every outside resource that `use_existing` does not list, and every entry that matches nothing.
pub(super) fn overrides(
    config: &Value,
    project: &str,
    dir: &Path,
    use_existing: &[String],
) -> Result<Value, IsolationError> {
    let mut access = Access {
        dir,
        allowed: use_existing,
        used: BTreeMap::new(),
        problems: Vec::new(),
    };
    let mut overrides = json!({ "services": {} });
    if let Some(version) = config.get("version") {
        if version == "1" {
            // Its named volumes are global and undeclared, so no override can rename them.
            return Err(IsolationError::Format1);
        }
        overrides["version"] = version.clone();
    }
    for (section, kind) in [("volumes", "volume"), ("networks", "network")] {
        for (key, resource) in entries(&config[section]) {
            let name = resource["name"].as_str();
            if resource["external"] == true || resource["external"].is_object() {
                access.require(kind, name.unwrap_or(key));
            } else if name.is_some_and(|name| access.allows(kind, name)) {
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
        .filter(|entry| !access.used.contains_key(entry.as_str()))
    {
        access.problems.push(format!(
            "`use_existing` lists `{unused}`, which matches nothing that needs it; correct or remove it"
        ));
    }
    if access.problems.is_empty() {
        Ok(overrides)
    } else {
        Err(IsolationError::Access(access.problems))
    }
}

/// Matches the outside resources of a Compose file against `use_existing`.
struct Access<'a> {
    dir: &'a Path,
    allowed: &'a [String],
    /// The kind of resource that each entry has matched.
    used: BTreeMap<&'a str, &'static str>,
    problems: Vec<String>,
}

impl Access<'_> {
    /// Returns whether `use_existing` lists the resource, as `NAME` or `KIND:NAME`.
    fn allows(&mut self, kind: &'static str, resource: &str) -> bool {
        let resolve = |path: &str| {
            let path = self.dir.join(path);
            path.canonicalize().unwrap_or(path)
        };
        let matches = |entry: &&String| {
            *entry == resource
                || (resource.contains('/') && entry.contains(['/', '.']) && resolve(entry) == resolve(resource))
        };
        let qualified = format!("{kind}:{resource}");
        let allowed = || self.allowed.iter();
        let Some(entry) = allowed()
            .find(|it| **it == qualified)
            .or_else(|| allowed().find(matches))
        else {
            return false;
        };
        if let Some(other) = self.used.insert(entry, kind).filter(|other| *other != kind)
            && !resource.contains('/')
        {
            self.problems.push(format!(
                "`use_existing` lists `{entry}`, which names a {other} and a {kind}; write `{other}:{entry}`, `{qualified}` or both"
            ));
        }
        true
    }

    fn require(&mut self, kind: &'static str, resource: &str) {
        if !self.allows(kind, resource) {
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
        for (source, writable) in items(&service["volumes"]).filter_map(bind_mount) {
            if !writable && !self.dir.join(source).exists() {
                // Docker would create it as a directory owned by root.
                self.problems.push(format!(
                    "service `{name}` mounts `{source}`, which does not exist; create it or remove the mount"
                ));
            } else if writable && !self.allows("path", source) {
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

/// Returns the host path of a bind mount, given in the short or the long syntax, and whether it is writable.
fn bind_mount(mount: &Value) -> Option<(&str, bool)> {
    let Some(short) = mount.as_str() else {
        let source = mount["source"].as_str().filter(|_| mount["type"] == "bind")?;
        return Some((source, mount["read_only"] != true));
    };
    let (source, rest) = short.split_once(':')?;
    let read_only = rest.split([':', ',']).skip(1).any(|option| option == "ro");
    source.starts_with(['/', '.', '~']).then_some((source, !read_only))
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
        .map_err(|error| error.to_string())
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
services: {s: {volumes: ['v:/v:rw', /anonymous, '/usr:/a:z,ro', {type: bind, source: /etc, read_only: true}]}}";
        isolate(yaml, &[]).unwrap();
        assert!(isolate(yaml, &["typo"]).unwrap_err().contains("`typo`"));
    }

    #[test]
    fn opt_in_for_a_network_does_not_cover_a_volume_of_the_same_name() {
        let yaml = "{networks: {shop: {external: true}}, volumes: {v: {name: shop}}}";
        assert!(isolate(yaml, &["shop"]).unwrap_err().contains("`network:shop`"));
        assert_eq!(
            isolate(yaml, &["network:shop"]).unwrap()["volumes"]["v"]["name"],
            "run_v"
        );
        let both = isolate(yaml, &["network:shop", "volume:shop"]).unwrap();
        assert_eq!(both["volumes"]["v"]["name"], "shop");
    }

    #[test]
    fn missing_read_only_source_is_refused() {
        let error = isolate("services: {s: {volumes: ['/app/absent:/a:ro']}}", &[]).unwrap_err();
        assert!(error.contains("`/app/absent`, which does not exist"), "{error}");
    }

    #[test]
    fn file_format_1_is_refused() {
        let error = isolate("{version: '1', services: {s: {volumes: ['data:/data']}}}", &[]).unwrap_err();
        assert!(error.contains("format 1"), "{error}");
    }

    #[test]
    fn built_images_get_a_tag_of_the_run() {
        let yaml = "services: {web: {build: {}, image: app}, worker: {image: 'app:latest'}, db: {image: db}}";
        let expected = json!({ "web": { "image": "run:web" }, "worker": { "image": "run:web" } });
        assert_eq!(isolate(yaml, &[]).unwrap()["services"], expected);
    }
}
