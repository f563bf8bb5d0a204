//! The `--metrics-listen` option of `run` and `serve`.

use std::net::SocketAddr;

use firedrill::telemetry::MetricsEndpoint;
use firedrill_core::base::Exit;

use crate::{error::OrExit as _, output::note, runtime::Signals};

/// Starts the Prometheus endpoint, if `address` is given.
pub(crate) fn listen(address: Option<SocketAddr>) -> Result<Option<MetricsEndpoint>, Exit> {
    let Some(address) = address else { return Ok(None) };
    let why = |error| format!("failed to listen on {address}: {error}; give --metrics-listen another address");
    let endpoint = MetricsEndpoint::listen(address).map_err(why).or_exit(Exit::Usage)?;
    note(&format!("metrics: http://{}/metrics", endpoint.address()));
    Ok(Some(endpoint))
}

/// Lets a Prometheus that has been scraping collect the verdict and the recovery metrics.
pub(crate) async fn wait_for_last_scrape(endpoint: &MetricsEndpoint, signals: &mut Signals) {
    let Some(timeout) = endpoint.next_scrape_within().filter(|_| !signals.any_received()) else {
        return;
    };
    note(&format!(
        "waiting up to {:.0} s for Prometheus to scrape the results; Ctrl-C skips this",
        timeout.as_secs_f64().ceil()
    ));
    tokio::select! {
        biased;
        _ = signals.next() => {}
        _ = tokio::time::timeout(timeout, endpoint.scraped()) => {}
    }
}
