//! Checks the machine's clock. No time server is asked: the clock is compared with that of the server at the public URL.

use std::{path::Path, time::Duration};

pub(super) use esker_jobs::commands::doctor::clock::{compare, skew};

use super::{Check, Finding};

/// systemd-timesyncd creates this file once it has set the clock.
const SYNCHRONISED: &str = "/run/systemd/timesync/synchronized";

const CLOCK: Check = Check("clock");

/// Agreement with the server at the public URL proves nothing, because that is usually this
/// machine. So systemd-timesyncd is consulted next.
pub(super) fn check(skew: Option<Duration>) -> Finding {
    match skew.and_then(|skew| compare(CLOCK, skew, "the server at the public URL")) {
        Some(finding) => finding,
        None if !crate::system::IS_LINUX => CLOCK.needs_linux(),
        None if Path::new(SYNCHRONISED).exists() => CLOCK.ok("systemd-timesyncd has synchronised it"),
        None => CLOCK
            .skipped("cannot tell whether it is synchronised, as systemd-timesyncd has not set it")
            .remedy("`timedatectl` should say `System clock synchronized: yes`; if not, run `sudo timedatectl set-ntp true`"),
    }
}
