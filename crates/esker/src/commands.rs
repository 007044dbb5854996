//! The commands, one module each.

pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod ban_allow;
#[cfg_attr(not(feature = "bench"), path = "commands/no_bench.rs")]
pub(crate) mod bench;
pub(crate) mod changes;
pub(crate) mod check;
pub(crate) mod compact;
pub(crate) mod config;
pub(crate) mod copy;
pub(crate) mod count;
pub(crate) mod delete;
pub(crate) mod doctor;
pub(crate) mod export;
pub(crate) mod follow;
pub(crate) mod import;
pub(crate) mod import_config;
pub(crate) mod init;
pub(crate) mod invite;
pub(crate) mod prune;
pub(crate) mod query;
pub(crate) mod reindex;
pub(crate) mod restore;
pub(crate) mod role;
pub(crate) mod room;
pub(crate) mod rotate;
pub(crate) mod serve;
pub(crate) mod stats;
pub(crate) mod sync;
pub(crate) mod versions;
