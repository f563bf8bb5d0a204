//! Uses the test's own closures as the workload: one writes an ID to `kv_store`, the other reads all IDs back.
//!
//! After `cargo build --example kv_store`, `cargo run --example lost_writes` passes. With `-- --buffered` appended, it
//! fails, because the store then acknowledges writes that a kill loses.

use std::net::SocketAddr;

use firedrill::drill::{Builder, Cluster, Error, Failure, Operations, Result, Target, secs};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

pub(crate) async fn acked_writes_survive_a_kill(store: Builder) -> Result {
    let cluster = store.nodes(1).ready_http("/healthz").start().await?;
    let address = cluster.client_address("n1")?;
    let writes = Operations::per_second(60, async move |id| {
        http(address, &format!("PUT /items/{id}")).await?;
        Ok(())
    })
    .read_back(async move || {
        let body = http(address, "GET /items").await?;
        Ok(body.lines().map(str::parse).collect::<Result<Vec<u64>, _>>()?)
    });
    let load = cluster.load(writes).start().await?;
    load.steady(secs(2)).await?;
    let recovery = cluster.kill(Target::All).await?.heal_and_recover(secs(30)).await?;
    let run = load.finish().await?;
    println!("{recovery}\n{run}");
    run.verdict()
}

/// Stands in for your own client. Returns the body of a 200 response.
pub(crate) async fn http(address: SocketAddr, request: &str) -> Result<String, Failure> {
    // Without a connection, nothing was sent. Any later error leaves the outcome unknown.
    let mut stream = TcpStream::connect(address).await.map_err(Failure::definite)?;
    let request = format!("{request} HTTP/1.1\r\nHost: store\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(format!("unexpected response {response:?}").into()),
    }
}

fn main() -> std::process::ExitCode {
    firedrill::drill::main(async || {
        let this = std::env::current_exe().map_err(|error| Error::Missing(error.to_string()))?;
        let store = this.with_file_name("kv_store").display().to_string();
        let command = [&store, "--listen", "{listen:client}", "--data", "{dir}/data"].map(str::to_owned);
        acked_writes_survive_a_kill(Cluster::command(command.into_iter().chain(std::env::args().skip(1)))).await
    })
}
