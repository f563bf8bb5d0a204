//! Entry point of the `target-service` binary. See `target_service::process`.

fn main() -> std::process::ExitCode {
    target_service::process::run_from_args(std::env::args_os())
}
