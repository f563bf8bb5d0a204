//! Connections that are kept between calls.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};

use anyhow::{Result, ensure};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use tokio::time::timeout;
use tonic::codegen::Bytes;

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HTTP_BODY: usize = 16 << 20;

/// One value for each address, created on first use.
pub struct ByAddress<T>(Mutex<BTreeMap<String, Arc<T>>>);

impl<T> Default for ByAddress<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Default> ByAddress<T> {
    pub fn get(&self, address: &str) -> Arc<T> {
        Arc::clone(self.0.lock().unwrap().entry(address.to_owned()).or_default())
    }
}

/// A connection that concurrent calls can share.
pub trait Connection: Clone + Send + 'static {
    fn open(address: &str) -> impl Future<Output = Result<Self>> + Send;
    fn is_open(&self) -> bool;
}

/// One shared connection for each address.
pub type Shared<C> = ByAddress<tokio::sync::Mutex<Option<C>>>;

impl<C: Connection> Shared<C> {
    /// Returns the connection to `address`, and makes one attempt to open it if it is closed.
    pub async fn connect(&self, address: &str) -> Result<C> {
        let mut slot = self.get(address).lock_owned().await;
        if let Some(connection) = slot.as_ref().filter(|connection| connection.is_open()) {
            return Ok(connection.clone());
        }
        *slot = None;
        // The attempt outlives its caller. Otherwise each waiting caller would begin one just before its own deadline.
        let address = address.to_owned();
        let open = async move { Ok(slot.insert(C::open(&address).await?).clone()) };
        tokio::spawn(timeout(OPEN_TIMEOUT, open)).await??
    }

    /// Runs `call` alone on the connection. Closes the connection if the call fails or is cancelled, so that
    /// unanswered calls do not pile up on a frozen node.
    pub async fn call<T, F: Future<Output = Result<T>>>(&self, address: &str, call: impl FnOnce(C) -> F) -> Result<T> {
        let slot = self.get(address);
        let mut slot = slot.lock().await;
        let connection = match slot.take().filter(C::is_open) {
            Some(connection) => connection,
            None => C::open(address).await?,
        };
        let answer = call(connection.clone()).await?;
        *slot = Some(connection);
        Ok(answer)
    }
}

/// Returns the body of a successful GET.
pub async fn http_get(address: &str, path: &str) -> Result<String> {
    static CLIENT: LazyLock<Client<HttpConnector, Empty<Bytes>>> =
        LazyLock::new(|| Client::builder(TokioExecutor::new()).build_http());
    let response = CLIENT.get(format!("http://{address}{path}").parse()?).await?;
    ensure!(response.status().is_success(), "{path} returned {}", response.status());
    let body = Limited::new(response.into_body(), MAX_HTTP_BODY).collect().await;
    let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
    Ok(String::from_utf8(body.into())?)
}
