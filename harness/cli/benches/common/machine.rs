//! Describes the machine properties that affect benchmark results.

use std::{fs, path::Path, time::Duration};

use firedrill::base::sync_times;

use super::{Distribution, show};

const SYNCS: usize = 200;
const SYNC_TIME_LIMIT: Duration = Duration::from_secs(5);

/// Describes the OS, core count and build profile.
pub(crate) fn describe() -> String {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let build = if cfg!(debug_assertions) {
        "debug build (results are not meaningful)"
    } else {
        "optimised build"
    };
    format!(
        "{} {} {}, {cores} cores, {build}",
        std::env::consts::OS,
        release.trim(),
        std::env::consts::ARCH
    )
}

/// Measures the latency of a 4 KiB write followed by fdatasync in `dir`.
pub(crate) fn fsync(dir: &Path) -> std::io::Result<String> {
    let times = Distribution::of(sync_times(dir, SYNCS, SYNC_TIME_LIMIT)?);
    let at = |per_mille| times.at(per_mille).map_or("–".to_owned(), show);
    Ok(format!("p50 {}, p99 {}, worst {}", at(500), at(990), at(1000)))
}

/// Returns the 1, 5 and 15 minute load averages.
pub(crate) fn load() -> String {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let averages: Vec<&str> = text.split_whitespace().take(3).collect();
    match averages[..] {
        [] => "unknown".to_owned(),
        _ => averages.join(" "),
    }
}
