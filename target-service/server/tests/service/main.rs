//! Integration tests of the service, built as one binary to link only once.

mod backup_process;
mod edge;
mod edge_process;
mod fuzz_smoke;
mod grpc_bad_input;
mod grpc_front;
mod grpc_process;
mod program;
mod telemetry;
