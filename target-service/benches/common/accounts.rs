//! Creates messaging accounts and clients that connect directly to the nodes, bypassing links.

use std::{collections::BTreeMap, time::Duration};

use firedrill::base::RunClock;
use target_service::client::{Attempt, ChannelOptions, Channels, Client};

use crate::{common::Result, rig::Rig};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum attempts for each setup call.
const MAX_ATTEMPTS: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns a client that uses the nodes' own addresses and has up-to-date routes.
pub(crate) async fn client_of(rig: &Rig) -> Result<Client> {
    let mut addresses = BTreeMap::new();
    for (id, node) in (1..).zip(&rig.system.topology().nodes) {
        let direct = rig.system.endpoints().direct_address(&node.name);
        addresses.insert(id, direct.ok_or("a node has no address")?.to_string());
    }
    let client = Client::new(Channels::new(addresses, ChannelOptions::default())).with_timeout(REQUEST_TIMEOUT);
    client.refresh_routes().await.map_err(|error| error.to_string())?;
    Ok(client)
}

/// Signs up account `number` and logs in `device`. Returns the user id and the session.
pub(crate) async fn account(clock: RunClock, client: &Client, number: u64, device: u32) -> Result<(u64, u64)> {
    let phone = format!("+999{number:010}");
    let signed_up = with_retries(clock, async || client.sign_up(&phone).await).await?;
    let opened = with_retries(clock, async || {
        client.open_session(signed_up.user, device, number).await
    })
    .await?;
    Ok((signed_up.user, opened.session))
}

/// Retries `call` until it succeeds or the attempts are used up.
pub(crate) async fn with_retries<T>(clock: RunClock, call: impl AsyncFn() -> Attempt<T>) -> Result<T> {
    let mut last = String::new();
    for _ in 0..MAX_ATTEMPTS {
        match call().await.outcome {
            Ok(answer) => return Ok(answer),
            Err(error) => last = error.to_string(),
        }
        clock.sleep(RETRY_DELAY).await;
    }
    Err(format!("failed after {MAX_ATTEMPTS} attempts: {last}").into())
}
