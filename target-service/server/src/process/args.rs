//! Parses a node's command line and applies it to the configuration file.

use std::path::PathBuf;

use chat_node::NodeConfig;

use super::setup::{SetupError, load_config};

/// Arguments of a node. Can be embedded in another program's command line.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Node configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Create a new cluster if the data directory is empty. Use only for the first start of each initial member
    #[arg(long)]
    pub bootstrap: bool,
    /// Exit immediately when this parent process dies (Linux)
    #[arg(long, value_name = "PID")]
    pub die_with_parent: Option<i32>,
}

impl Args {
    /// Loads and validates the configuration file.
    ///
    /// # Errors
    /// Names the file, the invalid key, its value and the remedy.
    pub fn node_config(&self) -> Result<NodeConfig, SetupError> {
        let mut config = load_config(&self.config, NodeConfig::parse)?;
        config.bootstrap = self.bootstrap;
        Ok(config)
    }
}
