//! The machine's clock. No time server is asked, so it is compared with what is at hand.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use esker_relay::internal::duration;

use super::{Check, Finding, Status};

/// systemd-timesyncd creates this file once it has set the clock.
const SYNCHRONISED: &str = "/run/systemd/timesync/synchronized";

const CLOCK: Check = Check("clock");

/// The distance between another machine's time and this one's.
pub(super) fn skew(other: SystemTime) -> Duration {
    other.elapsed().unwrap_or_else(|ahead| ahead.duration())
}

/// The finding for a clock that is too far from that of `other`. At a minute, signed requests begin to fail (NIP-98).
pub(super) fn compare(check: Check, skew: Duration, other: &str) -> Option<Finding> {
    let status = match skew.as_secs() {
        ..10 => return None,
        10..60 => Status::Warning,
        _ => Status::Problem,
    };
    let skew = duration(skew.as_secs().cast_signed());
    let finding = check.ends(status, format!("this machine and {other} differ by {skew}"));
    Some(finding.remedy("run `sudo timedatectl set-ntp true` on both"))
}

/// `skew` is that of the server at the public URL. Agreement proves nothing, as it is usually on this machine.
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
