//! Compiles the worker protocol with protox, so that `protoc` is not required.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/worker.proto");
    tonic_prost_build::configure().compile_fds(protox::compile(["worker.proto"], ["proto"])?)?;
    Ok(())
}
