//! Backend conformance tests: each test body runs once per backend.
//!
//! Tests of an unavailable backend are skipped with the reason. In CI they fail instead, because there it means a
//! broken setup. Nodes are this test binary running in a role, so a backend's effects can be observed from both sides.

mod agent;
#[cfg(feature = "docker")]
mod attached;
#[cfg(feature = "docker")]
mod bypasses;
#[path = "../common/mod.rs"]
#[expect(dead_code, reason = "only `integration` uses all of the helpers")]
mod common;
#[cfg(feature = "docker")]
mod compose;
#[cfg(feature = "docker")]
mod default_command;
mod disk;
mod drills;
mod end_to_end;
mod etcd;
mod etcd_system;
#[cfg(feature = "docker")]
mod external;
mod http;
#[cfg(feature = "docker")]
mod images;
mod isolation;
mod lifecycle;
mod links;
mod migrations;
mod missed_faults;
mod nodes;
#[cfg(feature = "docker")]
mod peer_faults;
mod redis;
#[cfg(feature = "docker")]
mod residue;
mod roles;
mod server_faults;
#[cfg(feature = "docker")]
mod testcontainers;
#[cfg(feature = "docker")]
mod user_data;

use std::{
    collections::BTreeMap,
    path::Path,
    pin::Pin,
    process::ExitCode,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use firedrill::{
    backend::{
        self, Backend, BackendConfig, BackendInfo, Capability, NodeSpec, Plane, Ready,
        journal::{Journal, StateDir, unique_run},
    },
    base::{RngStreams, RunClock},
};
use libtest_mimic::{Arguments, Trial};

/// Timeout for expected events. Containers are slow on a machine that is busy with other tests.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Tests that run while no other does. Beside other tests, etcd on FUSE cannot keep up with its load on two cores.
const ALONE: [&str; 2] = [
    "etcd::keeps_acked_writes_over_power_loss",
    "etcd::interrupted_run_leaves_no_mount",
];
/// Each test holds this: exclusively if it is in [`ALONE`].
static HOST: RwLock<()> = RwLock::new(());

/// A test body. Afterwards its backend is torn down and must leave nothing behind.
type Body = for<'a> fn(&'a Bench) -> Pin<Box<dyn Future<Output = ()> + 'a>>;

macro_rules! bodies {
    ($($module:ident::$name:ident,)*) => { &[$((stringify!($name), |bench| Box::pin($module::$name(bench)))),*] };
}

/// Tests for every backend.
const BODIES: &[(&str, Body)] = bodies![
    nodes::node_starts_freezes_resumes_dies_and_restarts,
    nodes::exporting_node_gets_resource_attributes,
    nodes::early_exit_reports_status_and_log,
    nodes::unrequested_exit_is_flagged,
    nodes::multi_node_kill_is_all_or_nothing,
    nodes::teardown_kills_node_that_ignores_sigterm,
    nodes::teardown_stops_starting_node,
    nodes::limits_are_enforced_or_rejected,
    migrations::commands_report_failure_and_leave_no_process,
    links::peer_link_supports_one_way_cut_and_delay,
    links::link_enforces_connection_limit,
    links::shared_proxy_identifies_dialling_node,
];

/// Tests for backends that support resource limits.
const LIMITED: &[(&str, Body)] = bodies![nodes::limit_set_during_start_takes_effect,];

fn main() -> ExitCode {
    if let Some(role) = roles::from_env() {
        roles::run(&role);
        return ExitCode::SUCCESS;
    }
    let mut trials = host_trials();
    trials.extend(isolation::trials());
    // The `existing`, `kubernetes` and `sim` backends start no programs here, and have their own tests.
    for info in backend::ALL
        .iter()
        .filter(|info| !info.existing && info.simulates.is_empty() && !info.capabilities.contains(&Capability::PODS))
    {
        let missing = (info.missing)(&[]);
        let limits = info.capabilities.contains(&Capability::LIMITS);
        for (name, body) in BODIES.iter().chain(if limits { LIMITED } else { &[] }) {
            let name = format!("{}::{name}", info.name);
            trials.push(trial(name, missing.as_ref(), move || run(info, *body)));
        }
        #[cfg(feature = "docker")]
        if info.name == residue::BACKEND {
            for (name, test) in residue::ALL.iter().chain(external::ALL).chain(default_command::ALL) {
                trials.push(trial(format!("{}::{name}", info.name), missing.as_ref(), *test));
            }
            let no_compose = compose::missing(info);
            trials.push(trial(compose::NAME.to_owned(), no_compose.as_ref(), compose::test));
            for (name, test) in user_data::ALL.iter().chain(compose::ALL) {
                trials.push(trial(format!("{}::{name}", info.name), no_compose.as_ref(), *test));
            }
            trials.extend(peer_faults::trials(info));
            trials.extend(bypasses::trials(info));
            trials.extend(testcontainers::trials(info));
            trials.extend(attached::trials(info));
            trials.push(trial(images::NAME.to_owned(), missing.as_ref(), images::test));
            trials.push(trial(
                format!("{}::{}", info.name, drills::IMAGE_TEST.0),
                missing.as_ref(),
                drills::IMAGE_TEST.1,
            ));
        }
        for (name, test) in drills::ALL.iter().chain(lifecycle::ALL) {
            let name = format!("{}::{name}", info.name);
            trials.push(trial(name, missing.as_ref(), move || test(info.name)));
        }
        trials.push(trial(
            format!("{}::{}", info.name, end_to_end::NAME),
            missing.as_ref(),
            || {
                end_to_end::test(info);
            },
        ));
    }
    let mut arguments = Arguments::from_args();
    // Unlike the standard runner, this one does not read the variable.
    let threads = || std::env::var("RUST_TEST_THREADS").ok()?.parse().ok();
    arguments.test_threads = arguments.test_threads.or_else(threads);
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the tests of the process backend that need etcd, Redis, FUSE or libfaketime.
fn host_trials() -> Vec<Trial> {
    let process = backend::find("process").unwrap();
    let (no_etcd, no_redis) = (missing_program("etcd"), missing_program("redis-server"));
    let no_etcdctl = std::process::Command::new("etcdctl").arg("version").output().err();
    let no_etcdctl = no_etcdctl.map(|_| "etcdctl is not installed".to_owned());
    let no_etcd_or_etcdctl = no_etcd.as_ref().or(no_etcdctl.as_ref());
    let no_fuse = backend::disk::available().err().map(|error| error.to_string());
    let no_etcd_or_fuse = no_etcd.as_ref().or(no_fuse.as_ref());
    let no_namespaces = backend::process::namespaces_unavailable().map(str::to_owned);
    let no_faketime = backend::clock::library().err().map(|error| error.to_string());
    let no_etcd_or_faketime = no_etcd.as_ref().or(no_faketime.as_ref());
    macro_rules! named {
        ($missing:expr, $test:path) => {
            trial(stringify!($test).to_owned(), $missing, $test)
        };
        ($missing:expr, $test:path, async) => {
            trial(stringify!($test).to_owned(), $missing, || {
                runtime().block_on($test())
            })
        };
        ($missing:expr, $test:path, $backend:ident) => {
            trial(stringify!($test).to_owned(), $missing, || {
                run($backend, |bench| Box::pin($test(bench)))
            })
        };
    }
    vec![
        named!(no_fuse.as_ref(), disk::power_loss_drops_only_unsynced_data, process),
        named!(
            no_fuse.as_ref(),
            disk::power_loss_counts_mapped_pages_and_no_write_of_the_start,
            process
        ),
        named!(None, disk::failed_mount_leaves_no_node, process),
        named!(None, http::node_that_restarts_broken_fails_the_run),
        named!(None, http::load_returns_to_a_restarted_node),
        named!(None, http::missing_header_is_named_in_every_report),
        named!(
            no_namespaces.as_ref(),
            missed_faults::namespaces_cut_connections_to_learnt_addresses
        ),
        named!(
            no_namespaces.as_ref(),
            missed_faults::idle_partition_is_inconclusive_in_namespaces
        ),
        named!(None, missed_faults::idle_partition_is_inconclusive_behind_proxies),
        named!(None, missed_faults::proxies_name_the_connection_that_bypasses_them),
        named!(None, missed_faults::proxies_refuse_packet_faults_and_show_in_the_plan),
        named!(
            no_fuse.as_ref(),
            server_faults::disk_faults_affect_exactly_the_reported_calls
        ),
        named!(
            no_fuse.as_ref(),
            server_faults::stalled_node_can_be_killed_and_exited_node_is_restarted
        ),
        named!(
            no_fuse.as_ref(),
            server_faults::disk_fault_without_affected_calls_is_inconclusive
        ),
        named!(
            no_faketime.as_ref(),
            server_faults::clock_faults_shift_only_the_wall_clock_of_their_target
        ),
        named!(
            no_faketime.as_ref(),
            server_faults::clock_fault_that_is_not_seen_is_inconclusive
        ),
        named!(
            no_etcd_or_faketime,
            server_faults::go_program_is_refused_or_inconclusive
        ),
        named!(
            no_fuse.as_ref(),
            server_faults::full_disk_that_is_only_measured_is_inconclusive
        ),
        named!(
            no_faketime.as_ref(),
            server_faults::clock_reads_of_helpers_and_of_startup_are_no_evidence
        ),
        named!(no_fuse.as_ref(), server_faults::stalled_calls_do_not_hold_up_others),
        named!(no_fuse.as_ref(), server_faults::full_disk_refuses_writes_into_holes),
        named!(None, server_faults::freeze_that_something_else_ends_is_inconclusive),
        named!(None, server_faults::unsupported_faults_are_refused_by_name),
        named!(
            None,
            server_faults::crash_loop_and_repeated_kill_restart_the_node_each_time
        ),
        named!(None, migrations::nodes_are_added_removed_and_restarted),
        named!(None, migrations::new_node_that_never_serves_fails_the_run),
        named!(None, migrations::replacement_that_keeps_its_data_is_inconclusive),
        named!(None, migrations::health_gate_rolls_back_a_bad_release),
        named!(None, migrations::failing_command_makes_the_run_inconclusive),
        named!(None, migrations::missing_program_or_operation_is_refused),
        named!(
            no_etcd.as_ref(),
            etcd::switchover_and_upgrade_are_confirmed_by_the_nodes
        ),
        named!(
            no_etcd_or_etcdctl,
            etcd::replaces_a_member_although_the_leader_is_killed
        ),
        named!(no_etcd.as_ref(), etcd::removal_is_confirmed_by_the_leader),
        named!(None, etcd::missing_program_is_named),
        named!(no_etcd.as_ref(), etcd::replaces_killed_leader),
        named!(no_redis.as_ref(), redis::loses_acked_writes_only_without_aof, async),
        named!(no_etcd_or_fuse, etcd::keeps_acked_writes_over_power_loss),
        named!(no_etcd_or_fuse, etcd::interrupted_run_leaves_no_mount),
        named!(
            no_etcd.as_ref(),
            etcd_system::keeps_acked_writes_over_kill_and_isolation,
            async
        ),
    ]
}

/// Returns the reason to skip a test that needs `program`, or `None` if it is installed.
fn missing_program(program: &str) -> Option<String> {
    let version = std::process::Command::new(program).arg("--version").output();
    version.is_err().then(|| format!("{program} is not installed"))
}

/// Builds a test that is skipped if a prerequisite is `missing`, or that fails for this reason in CI.
fn trial(name: String, missing: Option<&String>, test: impl FnOnce() + Send + 'static) -> Trial {
    let required = std::env::var_os("CI").is_some();
    let why = missing.cloned();
    let runs_alone = ALONE.contains(&name.as_str());
    let trial = Trial::test(name, move || match why {
        Some(why) => Err(why.into()),
        None if runs_alone => {
            let _exclusive = HOST.write().unwrap_or_else(PoisonError::into_inner);
            test();
            Ok(())
        }
        None => {
            let _shared = HOST.read().unwrap_or_else(PoisonError::into_inner);
            test();
            Ok(())
        }
    });
    match missing {
        Some(why) if !required => trial.with_kind(format!("skipped: {why}")).with_ignored_flag(true),
        _ => trial,
    }
}

fn run(info: &BackendInfo, body: Body) {
    runtime().block_on(async {
        let bench = Bench::new(info).await;
        body(&bench).await;
        let report = bench.backend.tear_down().await.unwrap();
        assert!(report.left.is_empty(), "{report:?}");
        let again = bench.backend.tear_down().await.unwrap();
        assert_eq!(again, Default::default(), "teardown is idempotent");
        assert_eq!(
            bench.journal.on_disk().unwrap().outstanding,
            [],
            "the journal has no outstanding actions"
        );
    });
}

fn runtime() -> tokio::runtime::Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).enable_all().build().unwrap()
}

/// Awaits `what`, and panics on timeout.
async fn with_timeout<T>(what: impl Future<Output = T>) -> T {
    let clock = RunClock::start();
    tokio::select! {
        biased;
        done = what => done,
        () = clock.sleep(TIMEOUT) => panic!("did not happen in {TIMEOUT:?}"),
    }
}

struct Bench {
    backend: Arc<dyn Backend>,
    journal: Journal,
    clock: RunClock,
    dir: tempfile::TempDir,
}

impl Bench {
    async fn new(info: &BackendInfo) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (backend, journal) = start(info, dir.path()).await;
        Self {
            backend,
            journal,
            clock: RunClock::start(),
            dir,
        }
    }

    /// Returns the specification of a node in `role`, with a client address followed by a peer address.
    async fn node(&self, name: &str, role: &str) -> NodeSpec {
        node(self.backend.as_ref(), self.dir.path(), name, role).await
    }
}

async fn start(info: &BackendInfo, dir: &Path) -> (Arc<dyn Backend>, Journal) {
    let journal = Journal::create(dir, &unique_run("backends"), &StateDir::at(&dir.join("state"))).unwrap();
    let config = BackendConfig {
        system: "main".to_owned(),
        scenario: "test".to_owned(),
        logs: dir.join("logs"),
        clock: RunClock::start(),
        streams: RngStreams::new(1),
        journal: journal.clone(),
    };
    (info.start(config).await.unwrap(), journal)
}

async fn node(backend: &dyn Backend, dir: &Path, name: &str, role: &str) -> NodeSpec {
    let listens = backend
        .network()
        .unwrap()
        .reserve(name, &[Plane::Client, Plane::Peer])
        .await
        .unwrap();
    let role = format!("{role} {} {}", listens[0], listens[1]);
    NodeSpec {
        name: name.to_owned(),
        zone: String::new(),
        image: None,
        program: std::env::current_exe().unwrap(),
        args: Vec::new(),
        env: BTreeMap::from([(roles::ROLE.to_owned(), role)]),
        dir: dir.join(name),
        disk: None,
        listens,
        ready: Ready::Line("ready".to_owned()),
        start_timeout: TIMEOUT,
        stop: Default::default(),
    }
}
