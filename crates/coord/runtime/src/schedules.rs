//! The handle of a schedule, and the loop that fires schedules on the leader (CD-*).

pub(crate) mod declared;
pub(crate) mod listing;
pub(crate) mod schedule;
pub(crate) mod scheduler;
