//! Entry point of the `firedrill` binary, which also runs the nodes of the chat service.

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

static SCENARIOS: include_dir::Dir<'_> = include_dir::include_dir!("$CARGO_MANIFEST_DIR/built-in");

fn main() -> std::process::ExitCode {
    firedrill_cli::main(&SCENARIOS)
}
