#!/usr/bin/env bash
# opentelemetry-proto 0.33.1 (Rust): in OTLP/JSON, a gauge whose value is infinite is written as null. The protobuf JSON
# mapping prescribes "Infinity". The Python protobuf runtime reads that null as a point without a value. firedrill
# therefore reports a recovery that never ended as `firedrill.recovery.unfinished`, not as an infinite duration.
#
# Output:
#   Rust writes: "asDouble":null
#   Python reads a value of kind: None
#   Python writes: {'asDouble': 'Infinity'}
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check opentelemetry-proto==1.46.2 protobuf==7.37.1
cargo init --quiet --vcs none --name finding
cargo add --quiet --no-default-features --features gen-tonic-messages,metrics,with-serde opentelemetry-proto@=0.33.1
cargo add --quiet serde_json@1
cat >src/main.rs <<'RS'
use opentelemetry_proto::tonic::metrics::v1::{NumberDataPoint, number_data_point::Value};

fn main() {
    let point = NumberDataPoint { value: Some(Value::AsDouble(f64::INFINITY)), ..Default::default() };
    println!("{}", serde_json::to_string(&point).unwrap());
}
RS
CARGO_TARGET_DIR=$dir/target cargo run --quiet >point.json
seen=$(echo "Rust writes: $(grep -o '"asDouble":[^,}]*' point.json)"
  venv/bin/python - <<'PY'
from google.protobuf.json_format import MessageToDict, Parse
from opentelemetry.proto.metrics.v1.metrics_pb2 import NumberDataPoint
print("Python reads a value of kind:", Parse(open("point.json").read(), NumberDataPoint()).WhichOneof("value"))
print("Python writes:", MessageToDict(NumberDataPoint(as_double=float("inf"))))
PY
)
echo "$seen"
[ "$seen" = "Rust writes: \"asDouble\":null
Python reads a value of kind: None
Python writes: {'asDouble': 'Infinity'}" ]
