//! Builds the library that clock faults preload into nodes. The crate embeds it, so an installation needs no second file.

use std::{env, fs, path::PathBuf, process::Command};

const SOURCE: &str = "src/clock/preload";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    let variable = |name| env::var(name).unwrap_or_default();
    let (target, library) = (variable("TARGET"), PathBuf::from(variable("OUT_DIR")).join("clock.so"));
    if target != "x86_64-unknown-linux-gnu" {
        // An empty library makes firedrill refuse clock faults.
        return fs::write(library, "").expect("write to OUT_DIR");
    }
    // Under `cargo clippy`, the wrapper lints the library too.
    let mut programs = ["RUSTC_WORKSPACE_WRAPPER", "RUSTC"].map(variable).into_iter();
    let mut rustc = Command::new(programs.find(|it| !it.is_empty()).expect("Cargo sets RUSTC"));
    rustc.args(programs).arg(format!("{SOURCE}/lib.rs"));
    rustc.args(["--edition=2024", "--crate-type=cdylib", "--crate-name=firedrill_clock"]);
    rustc.args(["--target", &target, "-o"]).arg(library);
    rustc.args(["-Copt-level=2", "-Clto", "-Cpanic=abort", "-Cstrip=symbols"]);
    // A thread may be cancelled while it waits in the library.
    rustc.arg("-Cforce-unwind-tables");
    // `initfirst` starts it before other libraries, whose constructors may read the clock. Older glibc has dlsym in libdl.
    rustc.arg("-Clink-args=-nostartfiles -Wl,-z,initfirst -Wl,--no-as-needed -l:libdl.so.2");
    if target != variable("HOST") {
        rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    }
    assert!(rustc.status().expect("start rustc").success(), "cannot build {SOURCE}");
}
