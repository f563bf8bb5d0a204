//! Finds out whether this host lets nodes have their own namespaces.

use std::{collections::BTreeMap, io, process::Stdio, sync::OnceLock};

use super::{child::Spawned, supervisor::Launch};
use crate::{
    IsolationSpec,
    namespace::{Holder, names::Served},
};

/// Environment variable that turns namespaces off if it is `proxy`.
const ISOLATION: &str = "FIREDRILL_ISOLATION";

/// Returns why nodes cannot have their own namespaces on this host, or `None` if they can.
///
/// The first call builds a small network and starts a shell in it, because hosts forbid different steps of that. It
/// blocks for some tens of milliseconds.
pub fn namespaces_unavailable() -> Option<&'static str> {
    static REASON: OnceLock<Option<String>> = OnceLock::new();
    let reason = REASON.get_or_init(|| match std::env::var(ISOLATION).as_deref() {
        Ok("proxy") => Some(format!("{ISOLATION}=proxy is set")),
        _ => try_namespaces().err().map(|error| error.to_string()),
    });
    reason.as_deref()
}

fn try_namespaces() -> io::Result<()> {
    let (holder, _switch) = Holder::start(
        &IsolationSpec {
            nodes: vec!["n1".to_owned(), "n2".to_owned()],
            clients: vec!["all".to_owned()],
            shared_loopback: true,
            egress: Vec::new(),
        },
        Served::Nothing,
    )?;
    let launch = Launch {
        ends_with_first: false,
        program: "/bin/sh".into(),
        args: Vec::new(),
        env: BTreeMap::new(),
        dir: "/".into(),
        disk: None,
        namespaces: Some(holder.entry(0)),
        origin: 0,
    };
    let started = Spawned::new(&launch, |command| {
        command.stdout(Stdio::null()).stderr(Stdio::null());
    });
    started.map(drop)
}
