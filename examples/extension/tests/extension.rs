//! Runs each file in `scenarios/` as a test.

// Without this line, the crate is not linked and registers nothing.
use firedrill_extension_example as _;

fn main() -> std::process::ExitCode {
    firedrill::suite::Suite::of("scenarios")
        .allow_skips(std::env::var_os("CI").is_none())
        .run()
}
