//! Tests of the whole program: real processes, files and sockets, and clients of other projects.

#![allow(clippy::unwrap_used)]

mod bench;
mod bots;
mod checking;
mod community;
mod configuration;
mod connecting;
mod console;
mod coordination;
mod copying;
mod crash;
mod deprecated;
mod doctor;
mod embedding;
mod events_on_postgres;
mod failing_over;
mod files;
mod following;
mod formats;
mod help;
mod indexing;
mod init;
mod jobs;
mod locking;
mod moderating;
mod nodes;
mod nostr_tools;
mod operating;
mod outages;
mod package;
mod releases;
mod rust_nostr;
mod searching;
mod secrets;
mod service;
mod serving;
mod support;
mod surface;
mod syncing;
mod transfer;
mod upgrade;
mod wrong_folder;
