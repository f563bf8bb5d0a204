//! Kills the leader under load and measures recovery. In your own crate, mark the function with `#[tokio::test]`.
//!
//! `cargo run --release --example kill_leader`

use firedrill::drill::{Result, SendMessages, Target, secs};

pub(crate) async fn killed_leader_is_replaced() -> Result {
    let baseline = serde_json::json!({ "require": ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"] });
    let system = firedrill_chat::cluster().nodes(3).scenario("steady_state", baseline);
    let cluster = system.start().await?; // torn down on drop, panic and Ctrl-C
    let load = cluster.load(SendMessages::per_second(60).probe(10)).start().await?; // open loop
    load.steady(secs(3)).await?; // Err(Inconclusive) if it never gets steady
    let fault = cluster.kill(Target::Leader).await?; // returns once the fault took effect
    let recovery = fault.recovered(secs(30)).await?; // no sleeps
    fault.heal().await?;
    let run = load.finish().await?; // drains, reads back, runs the checks
    assert!(recovery.time_to_recover < secs(5), "{recovery}");
    println!("{recovery}\n{run}");
    run.verdict()
}

fn main() -> std::process::ExitCode {
    firedrill::drill::main(killed_leader_is_replaced)
}
