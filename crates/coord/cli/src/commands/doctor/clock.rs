//! Compares this machine's clock with another's.

use std::time::{Duration, SystemTime};

use super::{Check, Finding, Status};
use crate::format::duration;

/// The distance between another machine's time and this one's.
pub fn skew(other: SystemTime) -> Duration {
    other.elapsed().unwrap_or_else(|ahead| ahead.duration())
}

/// The finding for a clock that is too far from that of `other`. At a minute, signed requests begin to fail (NIP-98).
pub fn compare(check: Check, skew: Duration, other: &str) -> Option<Finding> {
    let status = match skew.as_secs() {
        ..10 => return None,
        10..60 => Status::Warning,
        _ => Status::Problem,
    };

    let skew = duration(skew.as_secs().cast_signed());
    let finding = check.ends(status, format!("this machine and {other} differ by {skew}"));
    Some(finding.remedy("run `sudo timedatectl set-ntp true` on both"))
}
