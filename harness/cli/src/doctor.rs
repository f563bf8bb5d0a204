//! `firedrill doctor`: checks this machine's prerequisites and suggests remedies.

use std::{
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use firedrill::{plan, scenario, system};
use firedrill_backend as backend;
use firedrill_backend::disk;
use firedrill_core::base::{Exit, millis, sync_times};
use serde::Serialize;

use self::Status::{Missing, Optional, Warning};
use crate::{
    error::{Ended, fail},
    output::{Format, colour, out, out_json},
};

const EXAMPLES: &str = "\
Examples:
  firedrill doctor
  firedrill doctor --system nats            also say what to install to run a preset, or the system in a file, as processes
  firedrill doctor --dir /mnt/fast          measure fsync where runs will be written

Exits with 0 if scenarios can run on the process backend, and with 4 otherwise.";

/// Arguments of `doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Also check the programs of this system
    #[arg(long, value_name = "FILE_OR_PRESET")]
    system: Option<String>,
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
    remedy: Option<&'static str>,
}

/// What a probe found. It is an error if the prerequisite is not met.
type Found = Result<String, String>;

/// Returns the check `name`, which has `status` and `remedy` if its prerequisite is not met.
fn check(name: &'static str, found: Found, status: Status, remedy: &'static str) -> Check {
    Check {
        name,
        status: if found.is_ok() { Status::Ok } else { status },
        remedy: Some(remedy).filter(|it| found.is_err() && !it.is_empty()),
        found: found.unwrap_or_else(|text| text),
    }
}

fn met_if(is_met: bool, found: String) -> Found {
    if is_met { Ok(found) } else { Err(found) }
}

pub(crate) fn main(args: &Args) -> Ended {
    let of_system = args.system.as_deref().map(system_checks).transpose()?;
    let checks = [checks(&args.dir), of_system.unwrap_or_default()].concat();
    if args.format == Format::Json {
        out_json(&checks);
    } else {
        checks.iter().for_each(|check| out(&line(check)));
    }
    let missing = checks.iter().any(|check| check.status == Status::Missing);
    Ok(if missing { Exit::Capability } else { Exit::Pass })
}

/// Checks what a run on the system `name` would. A run stops at the first obstacle, so the programs are listed apart.
fn system_checks(name: &str) -> Ended<Vec<Check>> {
    let alone = scenario::system_alone(name).or_else(|error| fail(Exit::Invalid, error.render(colour())))?;
    let plan =
        plan::plan(&alone, None, backend::DEFAULT).or_else(|error| fail(error.exit(), format!("{name}: {error}")))?;
    let [server, driver] =
        [system::missing, system::missing_driver].map(|missing| plan.systems.iter().find_map(missing));
    let other = plan::missing(&plan).filter(|it| !server.iter().chain(&driver).any(|known| known == it));
    let programs = [("server", server), ("client", driver)].map(|(part, missing)| {
        check(
            part,
            missing.map_or_else(|| Ok(format!("installed for {name}")), Err),
            Missing,
            "",
        )
    });
    Ok(programs
        .into_iter()
        .chain(other.map(|why| check("requirements", Err(why), Missing, "")))
        .collect())
}

fn line(check: &Check) -> String {
    let status = match check.status {
        Status::Ok => "ok",
        Status::Optional => "-",
        Status::Warning => "warning",
        Status::Missing => "MISSING",
    };
    let remedy = check.remedy.map_or(String::new(), |it| format!("\n{:30}{it}", ""));
    format!("{status:<8} {:<20} {}{remedy}\n", check.name, check.found)
}

fn checks(dir: &Path) -> Vec<Check> {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let system = format!("{} {} {}", std::env::consts::OS, release.trim(), std::env::consts::ARCH);
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let namespaces = backend::process::namespaces_unavailable();
    let namespaces = namespaces.map_or(Ok("each node gets its own network and processes".to_owned()), Err);
    let compose =
        first_line("docker-compose", &["--version"]).or_else(|_| first_line("docker", &["compose", "version"]));
    let fuse = disk::available().map(|()| "per-node disks can be mounted".to_owned());
    let clocks = backend::clock::available().map(|()| "each node can have its own wall clock".to_owned());
    vec![
        check("system", Ok(system), Missing, ""),
        check(
            "cores",
            met_if(cores >= 2, cores.to_string()),
            Warning,
            "the workload and the nodes compete for one core, so measurements will be coarse",
        ),
        children(),
        check(
            "namespaces",
            namespaces.map_err(str::to_owned),
            Warning,
            "external systems fall back to proxies, which cover only TCP to `{address:...}`; see docs/isolation.md",
        ),
        ports(),
        descriptors(),
        fsync(dir),
        docker(),
        check(
            "docker-compose",
            compose,
            Optional,
            "systems with `compose` require it or the Docker plugin; the Debian package is docker-compose",
        ),
        check(
            "FUSE",
            fuse.map_err(|why| why.to_string()),
            Optional,
            "required for `disk:` in a command system, which simulates power loss and disk faults",
        ),
        check(
            "clocks",
            clocks.map_err(|why| why.to_string()),
            Optional,
            "required for `clock_skew` and `clock_jump`",
        ),
    ]
}

/// Checks that the parent-death signal and /proc are available.
fn children() -> Check {
    if let Err(error) = nix::sys::prctl::get_pdeathsig() {
        let found = Err(format!("the parent-death signal is unavailable: {error}"));
        let remedy = "children would outlive a killed run; use a kernel that has PR_SET_PDEATHSIG";
        return check("process backend", found, Missing, remedy);
    }
    let found = match std::fs::read_to_string("/proc/self/stat") {
        Ok(_) => Ok("children die with their parent; /proc is readable".to_owned()),
        Err(_) => Err("/proc is not mounted".to_owned()),
    };
    let remedy = "firedrill reads /proc to confirm that faults took effect; mount it";
    check("process backend", found, Missing, remedy)
}

/// Checks that enough ports are free below the ephemeral range.
fn ports() -> Check {
    let lowest = backend::procfs::ephemeral_ports_begin();
    let free = (10_000..lowest)
        .step_by(97)
        .take(200)
        .filter(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok())
        .count();
    let found = format!("{free} sampled loopback ports are free below the ephemeral range, which starts at {lowest}");
    let remedy = "nodes listen on ports from 10000 up to net.ipv4.ip_local_port_range; raise its lower end to 32768";
    check("ports", met_if(free >= 20, found), Missing, remedy)
}

/// Checks the hard limit of open files, up to which a run raises the soft one.
fn descriptors() -> Check {
    use nix::sys::resource::{Resource, getrlimit};
    let found = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((_, hard)) if hard >= 4096 => Ok(hard.to_string()),
        Ok((_, hard)) => Err(hard.to_string()),
        Err(error) => Err(format!("unknown: {error}")),
    };
    let remedy = "each connection takes a descriptor; raise `ulimit -Hn` to 4096 or more";
    check("open files", found, Warning, remedy)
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
            let remedy = "every acknowledged message waits for an fsync; use --out to write runs to a faster disk";
            check("fsync", met_if(at(99) <= 50.0, found), Warning, remedy)
        }
        Err(error) => {
            let found = Err(format!("failed to write in {}: {error}", dir.display()));
            check("fsync", found, Missing, "choose a writable directory with --dir")
        }
    }
}

/// Returns the first line that `program` prints.
fn first_line(program: &str, args: &[&str]) -> Found {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.ok().filter(|it| it.status.success()).ok_or("not installed")?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn docker() -> Check {
    let (found, remedy) = match backend::find("docker").map(|backend| (backend.missing)(&[])) {
        None => (
            Err("this build has no docker backend".to_owned()),
            "for `--backend docker`, run `cargo install --locked --profile dist --path harness/cli --features docker`",
        ),
        Some(Some(why)) => (Err(why), ""),
        Some(None) => (
            first_line("docker", &["--version"])
                .map(|version| format!("the engine is reachable and has the node image; {version}"))
                .map_err(|_| "the engine is reachable, but the docker command is missing".to_owned()),
            "without it, a killed run's containers remain until the next run or `firedrill heal`",
        ),
    };
    check("docker", found, Optional, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_checks_report_and_leave_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let checks = checks(dir.path());
        assert_eq!(checks.len(), 11);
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
