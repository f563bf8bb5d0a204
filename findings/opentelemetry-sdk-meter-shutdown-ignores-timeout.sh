#!/usr/bin/env bash
# opentelemetry_sdk 0.33.1 (Rust): `SdkMeterProvider::shutdown_with_timeout` ignores its argument. With an exporter that
# takes 2 s, a shutdown limited to 100 ms waits the whole 2 s and reports success. firedrill therefore flushes metrics on a
# thread that it can abandon: harness/telemetry/src/collector.rs.
#
# Output:
#   Ok(()) after 2 s
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cargo init --quiet --vcs none --name finding
cargo add --quiet --no-default-features --features metrics opentelemetry@=0.33.1
cargo add --quiet --no-default-features --features metrics opentelemetry_sdk@=0.33.1
cat >src/main.rs <<'RS'
use opentelemetry::metrics::MeterProvider;
use opentelemetry_sdk::{error::OTelSdkResult, metrics::{data::ResourceMetrics, exporter::PushMetricExporter, *}};
use std::time::{Duration, Instant};

struct Slow;

impl PushMetricExporter for Slow {
    async fn export(&self, _: &ResourceMetrics) -> OTelSdkResult { Ok(std::thread::sleep(Duration::from_secs(2))) }
    fn force_flush(&self) -> OTelSdkResult { Ok(()) }
    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult { Ok(()) }
    fn temporality(&self) -> Temporality { Temporality::Cumulative }
}

fn main() {
    let provider = SdkMeterProvider::builder().with_periodic_exporter(Slow).build();
    provider.meter("m").u64_counter("c").build().add(1, &[]);
    let began = Instant::now();
    let result = provider.shutdown_with_timeout(Duration::from_millis(100));
    println!("{result:?} after {} s", began.elapsed().as_secs());
}
RS
seen=$(CARGO_TARGET_DIR=$dir/target cargo run --quiet)
echo "$seen"
[ "$seen" = "Ok(()) after 2 s" ]
