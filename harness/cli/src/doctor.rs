//! `firedrill doctor`: checks this machine's prerequisites and suggests remedies.

use std::{
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use firedrill_backend as backend;
use firedrill_backend::disk;
use firedrill_core::base::{Exit, millis, sync_times};
use serde::Serialize;

use crate::output::{Format, out, out_json};

const EXAMPLES: &str = "\
Examples:
  firedrill doctor
  firedrill doctor --dir /mnt/fast          measure fsync where runs will be written

Exits with 0 if scenarios can run on the process backend, and with 4 otherwise.";

/// Arguments of `doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Directory in which to measure fsync
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    /// The prerequisite is met.
    Ok,
    /// Not available, but only some scenarios need it.
    Optional,
    /// Scenarios can run, but measurements are less accurate.
    Warning,
    /// Scenarios cannot run.
    Missing,
}

/// One prerequisite and its result.
#[derive(Clone, Debug, Serialize)]
struct Check {
    name: &'static str,
    status: Status,
    found: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
}

fn check(name: &'static str, status: Status, found: impl Into<String>) -> Check {
    Check {
        name,
        status,
        found: found.into(),
        remedy: None,
    }
}

impl Check {
    fn remedy(mut self, remedy: &str) -> Self {
        self.remedy = Some(remedy.to_owned());
        self
    }
}

pub(crate) fn main(args: &Args) -> Exit {
    let checks = checks(&args.dir);
    if args.format == Format::Json {
        out_json(&checks);
    } else {
        checks.iter().for_each(|check| out(&line(check)));
    }
    let missing = checks.iter().any(|check| check.status == Status::Missing);
    if missing { Exit::Capability } else { Exit::Pass }
}

fn line(check: &Check) -> String {
    let status = match check.status {
        Status::Ok => "ok",
        Status::Optional => "-",
        Status::Warning => "warning",
        Status::Missing => "MISSING",
    };
    let remedy = check
        .remedy
        .as_ref()
        .map(|remedy| format!("\n{:30}{remedy}", ""))
        .unwrap_or_default();
    format!("{status:<8} {:<20} {}{remedy}\n", check.name, check.found)
}

fn checks(dir: &Path) -> Vec<Check> {
    vec![
        system(),
        cores(),
        children(),
        namespaces(),
        ports(),
        descriptors(),
        fsync(dir),
        etcd(),
        redis(),
        docker(),
        compose(),
        fuse(),
        libfaketime(),
    ]
}

fn system() -> Check {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let found = format!("{} {} {}", std::env::consts::OS, release.trim(), std::env::consts::ARCH);
    if cfg!(target_os = "linux") {
        check("system", Status::Ok, found)
    } else {
        check("system", Status::Missing, found).remedy("the process backend needs Linux; on Windows use WSL2")
    }
}

fn cores() -> Check {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let found = format!("{cores}");
    if cores >= 2 {
        check("cores", Status::Ok, found)
    } else {
        check("cores", Status::Warning, found)
            .remedy("the workload and the nodes compete for one core, so measurements will be coarse")
    }
}

/// Checks that the parent-death signal and /proc are available.
fn children() -> Check {
    let name = "process backend";
    if let Err(error) = nix::sys::prctl::get_pdeathsig() {
        return check(
            name,
            Status::Missing,
            format!("the parent-death signal is unavailable: {error}"),
        )
        .remedy("children would outlive a killed run; use a kernel that has PR_SET_PDEATHSIG");
    }
    if std::fs::read_to_string("/proc/self/stat").is_err() {
        return check(name, Status::Missing, "/proc is not mounted")
            .remedy("firedrill reads /proc to confirm that faults took effect; mount it");
    }
    check(name, Status::Ok, "children die with their parent; /proc is readable")
}

/// Checks that enough ports are free below the ephemeral range.
fn ports() -> Check {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let lowest: u16 = range
        .split_whitespace()
        .next()
        .and_then(|port| port.parse().ok())
        .unwrap_or(32768);
    let free = (10_000..lowest)
        .step_by(97)
        .take(200)
        .filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .count();
    let found = format!("{free} sampled loopback ports are free below the ephemeral range, which starts at {lowest}");
    if free >= 20 {
        check("ports", Status::Ok, found)
    } else {
        check("ports", Status::Missing, found)
            .remedy("nodes listen on ports from 10000 up to net.ipv4.ip_local_port_range; raise its lower end to 32768")
    }
}

/// Checks the open-file limit. Sessions are multiplexed, but nodes, links and logs each need descriptors.
fn descriptors() -> Check {
    use nix::sys::resource::{Resource, getrlimit};
    match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((soft, _)) if soft >= 1024 => check("open files", Status::Ok, format!("{soft}")),
        Ok((soft, hard)) => check("open files", Status::Warning, format!("{soft} (at most {hard})"))
            .remedy("large scenarios need 1024: `ulimit -n 1024`"),
        Err(error) => check("open files", Status::Warning, format!("unknown: {error}")),
    }
}

/// Maximum number of fsync samples.
const SYNCS: usize = 200;
const SYNCS_TIME_MAX: Duration = Duration::from_secs(3);

/// Measures fsync latency, the minimum cost of an acknowledged write.
fn fsync(dir: &Path) -> Check {
    match sync_times(dir, SYNCS, SYNCS_TIME_MAX) {
        Ok(times) => {
            let at = |percent: usize| millis(times[(times.len() * percent / 100).min(times.len() - 1)]);
            let found = format!(
                "{} writes of 4 KiB in {}: p50 {:.2} ms, p99 {:.2} ms, worst {:.2} ms",
                times.len(),
                dir.display(),
                at(50),
                at(99),
                at(100),
            );
            if at(99) <= 50.0 {
                check("fsync", Status::Ok, found)
            } else {
                check("fsync", Status::Warning, found)
                    .remedy("every acknowledged message waits for an fsync; use --out to write runs to a faster disk")
            }
        }
        Err(error) => check(
            "fsync",
            Status::Missing,
            format!("failed to write in {}: {error}", dir.display()),
        )
        .remedy("choose a writable directory with --dir"),
    }
}

/// Returns the first line that `program` prints, or `None` if it is missing or fails.
fn first_line(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    let line = String::from_utf8_lossy(&output.stdout)
        .lines()
        .next()
        .unwrap_or_default()
        .to_owned();
    output.status.success().then_some(line)
}

fn etcd() -> Check {
    match first_line("etcd", &["--version"]) {
        Some(version) => check("etcd", Status::Ok, version),
        None => check("etcd", Status::Optional, "not installed")
            .remedy("required for etcd scenarios; the Debian package is etcd-server"),
    }
}

fn redis() -> Check {
    match first_line("redis-server", &["--version"]) {
        Some(version) => check("redis-server", Status::Ok, version),
        None => check("redis-server", Status::Optional, "not installed")
            .remedy("required for Redis scenarios that do not use containers; the Debian package is redis-server"),
    }
}

fn docker() -> Check {
    let Some(backend) = backend::find("docker") else {
        return check("docker", Status::Optional, "this build has no docker backend")
            .remedy("for `--backend docker`, run `cargo install --locked --path harness/cli --features docker`");
    };
    if let Some(why) = (backend.missing)(&[]) {
        return check("docker", Status::Optional, why);
    }
    match first_line("docker", &["--version"]) {
        Some(version) => check(
            "docker",
            Status::Ok,
            format!("the engine is reachable and has the node image; {version}"),
        ),
        None => check(
            "docker",
            Status::Optional,
            "the engine is reachable, but the docker command is missing",
        )
        .remedy("without it, a killed run's containers remain until the next run or `firedrill heal`"),
    }
}

/// Checks for Compose, either standalone or as a Docker plugin.
fn compose() -> Check {
    let plugin = || first_line("docker", &["compose", "version"]);
    match first_line("docker-compose", &["--version"]).or_else(plugin) {
        Some(version) => check("docker-compose", Status::Ok, version),
        None => check("docker-compose", Status::Optional, "not installed")
            .remedy("systems with `compose` require it or the Docker plugin; the Debian package is docker-compose"),
    }
}

fn namespaces() -> Check {
    match backend::process::namespaces_unavailable() {
        None => check("namespaces", Status::Ok, "each node gets its own network and processes"),
        Some(why) => check("namespaces", Status::Warning, why).remedy(
            "external systems fall back to proxies, which cover only TCP to `{address:...}`; see docs/isolation.md",
        ),
    }
}

fn fuse() -> Check {
    match disk::available() {
        Ok(()) => check("FUSE", Status::Ok, "per-node disks can be mounted"),
        Err(why) => check("FUSE", Status::Optional, why.to_string())
            .remedy("required for `disk:` in a command system, which simulates power loss and disk faults"),
    }
}

fn libfaketime() -> Check {
    match backend::clock::library() {
        Ok(path) => check("libfaketime", Status::Ok, path.display().to_string()),
        Err(why) => {
            check("libfaketime", Status::Optional, why.to_string()).remedy("required for `clock_skew` and `clock_jump`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_checks_report_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let checks = checks(dir.path());
        assert_eq!(checks.len(), 13);
        for check in &checks {
            assert!(!check.found.is_empty(), "{check:?}");
            assert!(
                check.status == Status::Ok || check.status == Status::Optional || check.remedy.is_some(),
                "{check:?}"
            );
            assert!(line(check).contains(check.name));
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn fsync_check_names_unwritable_directory() {
        let check = fsync(Path::new("/nowhere/at/all"));
        assert_eq!(check.status, Status::Missing);
        assert!(check.found.contains("/nowhere/at/all"), "{check:?}");
    }
}
