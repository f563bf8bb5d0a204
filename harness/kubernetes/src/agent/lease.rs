//! The faults that one lease has applied.

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use firedrill_backend::{
    direct_links::{Filter, PacketFilter as _, SourceRule, find_connection},
    journal::{Journal, JournalAction, StateDir},
};
use firedrill_core::base::RunClock;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use super::{
    cgroup::Cgroup,
    protocol::Command,
    shaper::{self, Queue},
};

/// The default range of NodePorts. Linux takes source ports from above it.
const NODE_PORTS: RangeInclusive<u16> = 30000..=32767;

pub(super) struct Lease {
    dir: PathBuf,
    journal: Journal,
    root: Cgroup,
    clock: RunClock,
    /// The journal entry of each frozen container.
    frozen: BTreeMap<Cgroup, u64>,
    /// The journal entry and the queues of each shaped pod.
    shaped: BTreeMap<Cgroup, (u64, Vec<Queue>)>,
    /// By pod UID. A filter outlives a restart of the pod's containers.
    filters: BTreeMap<String, Filter>,
}

impl Lease {
    /// Returns the directory of a lease's journal.
    pub(super) fn dir(state: &Path, id: &str) -> PathBuf {
        state.join("leases").join(id)
    }

    pub(super) fn create(state: &Path, id: &str, root: Cgroup, clock: RunClock) -> io::Result<Self> {
        let dir = Self::dir(state, id);
        fs::create_dir_all(&dir)?;
        Ok(Self {
            journal: block_in_place(|| Journal::create(&dir, id, &StateDir::at(state))).map_err(io::Error::other)?,
            dir,
            root,
            clock,
            frozen: BTreeMap::new(),
            shaped: BTreeMap::new(),
            filters: BTreeMap::new(),
        })
    }

    /// Undoes all faults. What cannot be undone stays in the journal, for the next agent.
    pub(super) fn end(mut self) -> io::Result<()> {
        block_in_place(|| {
            self.filters.clear();
            let undone: Vec<_> = self.journal.outstanding().iter().map(super::undo).collect();
            undone.into_iter().collect::<io::Result<()>>()?;
            self.journal.close_swept().map_err(io::Error::other)?;
            fs::remove_dir_all(&self.dir)
        })
    }

    /// Runs `command` on the pod with this UID.
    pub(super) async fn run(&mut self, pod: &str, command: Command) -> io::Result<Value> {
        let container = |id: &str| self.root.find(pod)?.find(id);
        Ok(match command {
            Command::Inspect(id) => json!(container(&id).ok().and_then(|it| it.first_process())),
            Command::Kill(id) => json!(container(&id)?.kill(self.clock).await?),
            Command::Freeze(id) => json!(self.freeze(container(&id)?).await?),
            Command::Thaw(id) => json!(self.thaw(&container(&id)?).await?),
            Command::OpenFilter => {
                let filter = Filter::enter(self.root.find(pod)?.network_pid()?).await?;
                let port = filter.probe_port();
                self.filters.insert(pod.to_owned(), filter);
                json!(port)
            }
            Command::SetRules(rules) => {
                self.filter(pod)?.set(&rules).await?;
                json!(block_in_place(|| self.shape(pod, &rules))?)
            }
            Command::Counts => json!(self.filter(pod)?.counts().await?),
            Command::Exchange(probes) => json!(self.filter(pod)?.exchange(&probes).await?),
            Command::FindNodePort => {
                let is_node_port = |to: SocketAddr| NODE_PORTS.contains(&to.port()) && !to.ip().is_loopback();
                let pid = self.root.find(pod).and_then(|it| it.network_pid());
                json!(pid.ok().and_then(|pid| find_connection(pid, is_node_port)))
            }
        })
    }

    fn filter(&mut self, pod: &str) -> io::Result<&mut Filter> {
        let missing = || io::Error::other("the pod's filter ended with an earlier lease");
        self.filters.get_mut(pod).ok_or_else(missing)
    }

    fn begin(&self, action: JournalAction) -> io::Result<u64> {
        block_in_place(|| self.journal.begin(action)).map_err(io::Error::other)
    }

    async fn freeze(&mut self, container: Cgroup) -> io::Result<String> {
        if !self.frozen.contains_key(&container) {
            if container.is_frozen()? {
                return Err(io::Error::other("something else has already frozen the container"));
            }
            let cgroup = container.0.clone();
            let entry = self.begin(JournalAction::Freeze { cgroup })?;
            self.frozen.insert(container.clone(), entry);
        }
        container.freeze(true, self.clock).await
    }

    async fn thaw(&mut self, container: &Cgroup) -> io::Result<(String, bool)> {
        let was_frozen = container.is_frozen()?;
        let evidence = match self.frozen.get(container) {
            Some(entry) => {
                let evidence = container.freeze(false, self.clock).await?;
                self.journal.done(*entry).map_err(io::Error::other)?;
                evidence
            }
            None if was_frozen => return Err(io::Error::other("the container is frozen, but not by this lease")),
            None => "its cgroup is thawed".to_owned(),
        };
        self.frozen.remove(container);
        Ok((evidence, !was_frozen))
    }

    fn shape(&mut self, pod: &str, rules: &[SourceRule]) -> io::Result<()> {
        let queues = shaper::queues(rules);
        if queues.is_empty() && self.shaped.is_empty() {
            return Ok(());
        }
        let pod = self.root.find(pod)?;
        let (pid, current) = (pod.network_pid()?, self.shaped.get(&pod));
        if current.map_or(&[][..], |(_, queues)| queues) == queues {
            return Ok(());
        }
        if let Some((entry, _)) = current {
            shaper::clear(pid)?;
            self.journal.done(*entry).map_err(io::Error::other)?;
            self.shaped.remove(&pod);
        }
        if queues.is_empty() {
            return Ok(());
        }
        shaper::check_unused(pid)?;
        let entry = self.begin(JournalAction::Shape { cgroup: pod.0.clone() })?;
        let applied = shaper::apply(pid, &queues);
        self.shaped.insert(pod, (entry, queues));
        applied
    }
}
