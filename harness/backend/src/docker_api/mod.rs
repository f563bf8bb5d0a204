//! The Docker engine and testcontainers, without any knowledge of nodes. The Docker backends are built on this module.

pub(crate) mod engine;
pub(crate) mod error;
pub(crate) mod image;
pub(crate) mod managed;
pub(crate) mod template;
pub(crate) mod template_rules;
