//! Rebuilds the crate when the set of presets changes.

fn main() {
    // `include_dir!` notices a changed preset, but not a new one.
    println!("cargo::rerun-if-changed=presets");
}
