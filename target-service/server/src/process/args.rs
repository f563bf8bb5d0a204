//! Parses a node's command line and applies it to the configuration file.

use std::{net::SocketAddr, path::PathBuf};

use chat_node::NodeConfig;

use super::setup::{SetupError, load_config};

/// Arguments of a node. Can be embedded in another program's command line.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Node configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Node id; overrides the file's `node`
    #[arg(long, value_name = "ID")]
    pub node: Option<u64>,
    /// Data directory; overrides the file's `data_dir`
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Listen address for clients; overrides the file's `client_listen`
    #[arg(long, value_name = "ADDR")]
    pub client_listen: Option<SocketAddr>,
    /// Listen address for peers; overrides the file's `peer_listen`
    #[arg(long, value_name = "ADDR")]
    pub peer_listen: Option<SocketAddr>,
    /// Highest protocol version to use; overrides the file's `versions.protocol`
    #[arg(long, value_name = "VERSION")]
    pub protocol: Option<u32>,
    /// Create a new cluster if the data directory is empty. Use only for the first start of each initial member
    #[arg(long)]
    pub bootstrap: bool,
    /// Exit immediately when this parent process dies (Linux)
    #[arg(long, value_name = "PID")]
    pub die_with_parent: Option<i32>,
}

impl Args {
    /// Loads the configuration file, applies the overrides and validates the result.
    ///
    /// # Errors
    /// Names the file, the invalid key, its value and the remedy.
    pub fn node_config(&self) -> Result<NodeConfig, SetupError> {
        let mut config = load_config(&self.config, NodeConfig::parse)?;
        if let Some(node) = self.node {
            config.node = node;
        }
        if let Some(data_dir) = &self.data_dir {
            config.data_dir.clone_from(data_dir);
        }
        if let Some(client_listen) = self.client_listen {
            config.client_listen = client_listen;
        }
        if let Some(peer_listen) = self.peer_listen {
            config.peer_listen = peer_listen;
        }
        if let Some(protocol) = self.protocol {
            config.versions.protocol = protocol;
        }
        config.bootstrap = self.bootstrap;
        config
            .check()
            .map_err(|error| SetupError::Overrides(self.config.clone(), error))?;
        Ok(config)
    }
}
