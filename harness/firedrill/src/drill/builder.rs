//! Builder for a [`Cluster`].

use std::{path::PathBuf, time::Duration};

use firedrill_backend as backend;
use firedrill_core::base::StopSignal;
use serde_json::{Map, Value, json};

use super::{
    Cluster, Error, Result,
    draft::{ScenarioDraft, text},
    program,
    run_thread::RunThread,
};
use crate::scenario::{self, ClientKind, SystemKind};

/// Default timeout for reaching steady state.
const STEADY_TIMEOUT: Duration = Duration::from_secs(60);

/// Configures a [`Cluster`]. [`Builder::start`] validates the values with the same rules as a scenario file.
///
/// Methods marked "command" apply only to that kind of system.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    pub(super) system: Map<String, Value>,
    #[cfg(feature = "docker")]
    pub(super) containers: super::container_nodes::ContainerNodes,
    top_level: Map<String, Value>,
    /// Whether a dependency is made of testcontainers values, which a scenario cannot express.
    has_container_dependency: bool,
    name: Option<String>,
    seed: Option<u64>,
    backend: String,
    program: Option<PathBuf>,
    /// A placeholder load that suits the kind of system, used for validation until a real one is added.
    placeholder_load: Value,
}

/// The top-level scenario keys that a drill would overwrite or ignore, and what to do instead.
const RESERVED_KEYS: [(&str, &str); 10] = [
    ("version", "remove it"),
    ("name", "use `Builder::name`"),
    ("seed", "use `Builder::seed`"),
    ("system", "use `Builder::field`"),
    ("load", "use `Cluster::load`"),
    ("steps", "inject the faults through the `Cluster`"),
    ("repeat", "start a cluster for each repetition"),
    ("profiles", "set the values directly"),
    ("sweep", "start a cluster for each value"),
    ("portable", "use a scenario file"),
];

/// Sets `key` in the map `section`. Validation reports a section that is not a map.
pub(super) fn set(fields: &mut Map<String, Value>, section: &str, key: &str, value: Value) {
    if let Value::Object(section) = fields.entry(section).or_insert_with(|| json!({})) {
        section.insert(key.to_owned(), value);
    }
}

impl Cluster {
    /// Returns a builder for a cluster that runs `command`, a program and its arguments, once per node. Defaults to
    /// three nodes. docs/your-own-system.md lists the placeholders that arguments can use.
    pub fn command<T: Into<String>>(command: impl IntoIterator<Item = T>) -> Builder {
        Builder::command(command.into_iter().map(Into::into).collect())
    }

    /// Returns a builder for containers of a local image, each running the image's default command. Defaults to three
    /// nodes. Set the ports with [`Builder::listens`].
    pub fn image(image: &str) -> Builder {
        Builder::image(image)
    }

    /// Returns a builder for a built-in system such as `patroni`, or for the preset file at this path.
    pub fn preset(name: &str) -> Builder {
        Builder {
            system: Map::from_iter([("preset".to_owned(), name.into())]),
            ..Builder::external()
        }
    }
}

impl Builder {
    /// Returns a builder for three nodes of a registered `kind` of system. `placeholder_load` is any valid entry of a
    /// scenario's `load` list for that kind; it is used for validation and never runs.
    pub fn of_kind(kind: &str, placeholder_load: Value) -> Self {
        Self {
            system: Map::from_iter([("kind".to_owned(), kind.into()), ("nodes".to_owned(), 3.into())]),
            #[cfg(feature = "docker")]
            containers: Default::default(),
            top_level: Map::new(),
            has_container_dependency: false,
            name: None,
            seed: None,
            backend: backend::DEFAULT.to_owned(),
            program: None,
            placeholder_load,
        }
    }

    fn external() -> Self {
        Self::of_kind("command", json!({ "request": {}, "rate": "1/s" }))
    }

    pub(super) fn command(command: Vec<String>) -> Self {
        Self::external().field("command", command)
    }

    pub(super) fn image(image: &str) -> Self {
        // Only the Docker backend can run images.
        Self::external().field("image", image).backend("docker")
    }

    /// Sets the number of nodes, which are named n1, n2 and so on. Defaults to 3.
    pub fn nodes(self, nodes: u32) -> Self {
        self.field("nodes", nodes)
    }

    /// Sets the zones. Nodes are assigned to them round-robin.
    pub fn zones<'a>(self, zones: impl IntoIterator<Item = &'a str>) -> Self {
        let zones: Vec<&str> = zones.into_iter().collect();
        self.field("zones", json!(zones))
    }

    /// command: sets the names of the ports that each node listens on. The workload uses `client`, which by default is
    /// the only one.
    pub fn ports<'a>(self, ports: impl IntoIterator<Item = &'a str>) -> Self {
        let ports: Vec<&str> = ports.into_iter().collect();
        self.field("ports", json!(ports))
    }

    /// command: sets the template for each node's entry in `{peers}`, such as `{name}@{address:peer}`.
    pub fn peers(self, peers: &str) -> Self {
        self.field("peers", peers)
    }

    /// command: sets an environment variable on each node. Placeholders are expanded as in the arguments.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        set(&mut self.system, "env", name, value.into());
        self
    }

    /// Sets the fixed port behind a named port, such as 6379 for `client`. Needs containers or namespaces.
    pub fn listens(mut self, name: &str, port: u16) -> Self {
        set(&mut self.system, "listens", name, port.into());
        self
    }

    /// command: treats a node as ready once the named port accepts connections.
    pub fn ready_tcp(self, port: &str) -> Self {
        self.field("ready", json!({ "tcp": port }))
    }

    /// command: treats a node as ready once its client port responds to `path` with 2xx.
    pub fn ready_http(self, path: &str) -> Self {
        self.field("ready", json!({ "http": path }))
    }

    /// command: treats a node as ready once the gRPC health service on its client port reports `service` as serving.
    pub fn ready_grpc(self, service: &str) -> Self {
        self.field("ready", json!({ "grpc": service }))
    }

    /// command: uses TLS for HTTP load and readiness. Certificates must be valid for `server_name` and be issued by a
    /// certificate in the PEM file `ca`, or in the system's trust store if `ca` is `None`.
    pub fn tls(self, server_name: &str, ca: Option<&std::path::Path>) -> Self {
        let ca = ca.map(std::path::Path::to_string_lossy);
        self.field("tls", json!({ "server_name": server_name, "ca": ca }))
    }

    /// command: sets the protocol of the workload's clients. [`Operations`](super::Operations) need none.
    pub fn client(mut self, client: ClientKind) -> Self {
        if client.stores_items() {
            self.placeholder_load = json!({ "put": { "keys": 1 }, "rate": "1/s" });
        }
        self.field("client", client.name())
    }

    /// Sets how long a node may take to become ready after each start. Defaults to two minutes.
    pub fn start_timeout(self, timeout: Duration) -> Self {
        self.field("start_timeout", text(timeout))
    }

    /// Sets how long a node may take to exit after the stop signal. Defaults to 30 s.
    pub fn stop_timeout(self, timeout: Duration) -> Self {
        self.field("stop_timeout", text(timeout))
    }

    /// command: sets the signal for graceful shutdown. Defaults to the image's stop signal, or SIGTERM.
    pub fn stop_signal(self, signal: StopSignal) -> Self {
        self.field("stop_signal", json!(signal))
    }

    /// Starts `dependency` before this system and on the same network, as the system called `name`. Commands can then use its
    /// placeholders, such as `{db.addresses:client}`, and faults its nodes, as in `cluster.kill("db.leader".parse()?)`.
    ///
    /// Of `dependency`, only the system's own settings and dependencies count. The backend and the seed are this builder's.
    pub fn depends_on(mut self, name: &str, dependency: Self) -> Self {
        #[cfg(feature = "docker")]
        if dependency.containers.template.is_some() || !dependency.containers.ids.is_empty() {
            self.has_container_dependency = true;
        }
        self.has_container_dependency |= dependency.has_container_dependency;
        for (name, system) in dependency
            .top_level
            .get("systems")
            .and_then(Value::as_object)
            .into_iter()
            .flatten()
        {
            set(&mut self.top_level, "systems", name, system.clone());
        }
        set(&mut self.top_level, "systems", name, dependency.system.into());
        if let Value::Array(names) = self.system.entry("depends_on").or_insert_with(|| json!([])) {
            names.push(name.into());
        }
        self
    }

    /// Sets any other field of a scenario's `system` section. See docs/scenarios.md.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.system.insert(name.to_owned(), value.into());
        self
    }

    /// Sets any top-level scenario field that configures the run, such as `expect`. [`Self::start`] rejects those that have their own
    /// method or no meaning in a drill, such as `seed`, `load` and `repeat`.
    pub fn scenario(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.top_level.insert(name.to_owned(), value.into());
        self
    }

    /// Sets how long the workload must stay steady to count as recovered. Defaults to 2 s.
    pub fn hold(mut self, hold: Duration) -> Self {
        set(&mut self.top_level, "settle", "stable_for", text(hold));
        self
    }

    /// Sets the load generator's p99 lag above which the run has a warning. Defaults to 25 ms. Any lag also
    /// widens the error bounds of the metrics.
    pub fn lag_p99(mut self, lag: Duration) -> Self {
        set(&mut self.top_level, "validity", "lag_p99", text(lag));
        self
    }

    /// Sets the random seed. Defaults to 1. `FIREDRILL_SEED` overrides it.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Sets the backend, such as `docker`; `firedrill list backends` lists them. Defaults to `process`.
    pub fn backend(mut self, name: &str) -> Self {
        name.clone_into(&mut self.backend);
        self
    }

    /// Sets the name of the run directory. Defaults to the test's name.
    pub fn name(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    /// Sets the executable that runs the nodes of an embedded system. The default is the first of:
    /// `FIREDRILL_PROGRAM`, the current executable if its `main` starts with [`crate::run_node`], a
    /// `firedrill` next to it, and one in `PATH`.
    pub fn program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = Some(program.into());
        self
    }

    /// Starts the nodes and waits until all are ready.
    ///
    /// # Errors
    /// Fails if a value is invalid, the machine lacks a required capability, or a node does not start.
    pub async fn start(mut self) -> Result<Cluster> {
        let kind = self.system.get("kind").and_then(Value::as_str);
        let kind = kind.and_then(|kind| kind.parse::<SystemKind>().ok());
        let program = match kind.and_then(|kind| kind.info()?.node_main) {
            Some(_) => program::for_nodes(self.program.take())?,
            None if self.program.is_some() => {
                let reason =
                    "`Builder::program` applies only to an embedded system, such as the chat service; remove it";
                return Err(Error::Invalid(reason.to_owned()));
            }
            None => None,
        };
        #[cfg(feature = "docker")]
        let containers = std::mem::take(&mut self.containers);
        #[cfg(feature = "docker")]
        containers.fetch_image(&mut self.system).await?;
        let draft = self.draft()?;
        let mut plan = draft.plan(&[], &[])?;
        #[cfg(feature = "docker")]
        containers.add_to(&mut plan)?;
        plan.loads.clear();
        let run_thread = RunThread::start(plan, program)?;
        let addresses = run_thread.explain(run_thread.run().up().await).await?;
        Ok(Cluster::new(run_thread, draft, addresses))
    }

    fn draft(self) -> Result<ScenarioDraft> {
        if let Some((key, remedy)) = RESERVED_KEYS.iter().find(|(key, _)| self.top_level.contains_key(*key)) {
            return Err(Error::Invalid(format!(
                "a drill cannot set `{key}` with `Builder::scenario`; {remedy}"
            )));
        }
        if self.has_container_dependency {
            let reason = "a dependency cannot be a testcontainers image or container; use `Cluster::image` for it";
            return Err(Error::Invalid(reason.to_owned()));
        }
        let (caller, test) = program::test();
        let name = program::as_name(self.name.as_deref().unwrap_or(&caller));
        let from_environment = match std::env::var(program::SEED) {
            Ok(seed) => Some(seed.parse::<u64>().map_err(|_| {
                Error::Invalid(format!(
                    "{}={seed} is not a valid seed; use a non-negative integer",
                    program::SEED
                ))
            })?),
            Err(_) => None,
        };
        let seed = from_environment.or(self.seed).unwrap_or(1);
        let mut scenario = self.top_level;
        scenario.insert("version".to_owned(), scenario::VERSION.into());
        scenario.insert("name".to_owned(), name.into());
        scenario
            .entry("description")
            .or_insert_with(|| format!("Drill defined by {caller}.").into());
        scenario.insert("seed".to_owned(), seed.into());
        scenario.insert("system".to_owned(), Value::Object(self.system));
        scenario
            .entry("steady_state")
            .or_insert_with(|| json!({ "timeout": text(STEADY_TIMEOUT) }));
        Ok(ScenarioDraft {
            scenario,
            placeholder_load: self.placeholder_load,
            backend: self.backend,
            command: program::command(test.as_deref(), seed),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use firedrill_core::history::Class;
    use firedrill_system::SystemKind;

    use super::*;

    fn server() -> Builder {
        Builder::command(vec!["server".into()])
            .ready_tcp("client")
            .client(ClientKind::Tcp)
    }

    #[test]
    fn builder_produces_scenario_plan() {
        let builder = server().nodes(5).seed(9).name("a::Test_of_mine");
        let draft = builder.hold(Duration::from_secs(1)).draft().unwrap();
        let plan = draft.plan(&[json!({ "request": {}, "rate": "60/s" })], &[]).unwrap();
        assert_eq!((plan.scenario.as_str(), plan.path.as_str()), ("a-test-of-mine", ""));
        assert_eq!(plan.settle.stable_for.as_millis(), 1000);
        assert_eq!(plan.loads[0].class, Class::Request);
        let SystemKind::Command(command) = &plan.systems[0].kind else {
            panic!("{plan:?}")
        };
        assert_eq!(command.nodes.len(), 5);
        assert!(plan.command.unwrap().contains("FIREDRILL_SEED="));
    }

    #[cfg(feature = "docker")]
    #[test]
    fn image_needs_no_command_and_uses_docker() {
        let store = Builder::image("store:1").listens("client", 6379);
        let store = store.ready_tcp("client").client(ClientKind::Redis);
        let plan = store.draft().unwrap().plan(&[], &[]).unwrap();
        let SystemKind::Command(command) = &plan.systems[0].kind else {
            panic!("{plan:?}")
        };
        assert_eq!(plan.backend, "docker");
        assert_eq!(command.image.as_deref(), Some("store:1"));
        assert_eq!((command.command.len(), command.listens["client"]), (0, 6379));
    }

    #[test]
    fn scenario_keys_that_a_drill_would_ignore_are_rejected() {
        for key in ["seed", "steps", "load", "repeat"] {
            let error = server().scenario(key, 2).draft().unwrap_err().to_string();
            assert!(error.contains(&format!("cannot set `{key}`")), "{error}");
        }
    }

    #[test]
    fn builder_applies_scenario_validation() {
        let rejection = |builder: Builder, loads: &[Value], steps: &[Value]| {
            let error = builder.draft().unwrap().plan(loads, steps).unwrap_err();
            assert_matches!(error, Error::Invalid(_) | Error::Missing(_));
            error.to_string()
        };
        assert!(rejection(server().nodes(0), &[], &[]).contains("nodes"));
        assert!(rejection(server().field("prots", 1), &[], &[]).contains("ports"));
        let zero_rate = json!({ "request": {}, "rate": "0/s" });
        assert!(rejection(server(), &[zero_rate], &[]).contains("rate"));
        let unknown_node = json!({ "at": "0s", "kill": { "node": "n9" } });
        assert!(rejection(server(), &[], &[unknown_node]).contains("n9"));
        // The leader of an external system is unknown.
        let leader = json!({ "at": "0s", "kill": "leader" });
        assert!(rejection(server(), &[], &[leader]).contains("observe"));
        assert!(rejection(server().backend("dokcer"), &[], &[]).contains("backend `dokcer`"));
    }
}
