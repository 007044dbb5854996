//! The names of coordination's channels (CW-01, CW-05).
//!
//! The store's own channels begin with the [`RESERVED`] prefix, which applications cannot use.

use esker_db_api::{Channel, RESERVED};

use crate::Name;

/// The channel of notifications with this name.
pub fn notify(name: &Name) -> Channel {
    Channel::new(name.as_str())
}

/// The channel that wakes after each committed publish to this stream (CW-05).
pub fn stream(name: &Name) -> Channel {
    Channel::new(format!("{RESERVED}stream:{name}"))
}

/// The channel that wakes after each committed enqueue to this queue (CW-05).
pub fn queue(name: &Name) -> Channel {
    Channel::new(format!("{RESERVED}queue:{name}"))
}

/// The channel on which a worker announces that this queue has nothing to do (CW-10). It sorts before
/// [`queue`], so of two notifications that are sent together, the announcement arrives first.
pub fn idle(queue: &Name) -> Channel {
    Channel::new(format!("{RESERVED}idle:{queue}"))
}

/// The channel that wakes when claimed jobs of this queue were taken from their workers, as by a cancellation (CJ-14).
/// A change of the queue's settings wakes it too.
pub fn taken(queue: &Name) -> Channel {
    Channel::new(format!("{RESERVED}taken:{queue}"))
}

/// The channel that wakes when this job ends, if its queue keeps a journal (CJ-15).
pub fn ended(job: i64) -> Channel {
    Channel::new(format!("{RESERVED}ended:{job}"))
}

/// The channel that wakes when schedules change or their leader gives up its lock.
pub fn schedules() -> Channel {
    Channel::new(format!("{RESERVED}schedules"))
}

/// The channel that every release of this lock wakes. Only the lock of the schedules' leader has one (CD-02).
pub fn released(lock: &Name) -> Option<Channel> {
    (*lock == Name::scheduler()).then(schedules)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cw_05_channels_of_the_store_are_out_of_reach() {
        let orders = Name::new("orders").unwrap();
        let channels = [
            notify(&orders),
            stream(&orders),
            queue(&orders),
            idle(&orders),
            taken(&orders),
            ended(1),
            schedules(),
        ];
        for (i, one) in channels.iter().enumerate() {
            assert!(channels[i + 1..].iter().all(|other| other != one));
            assert_eq!(i != 0, Name::new(one.as_str()).is_err(), "{one:?}");
        }
    }

    #[test]
    fn cd_02_only_the_lock_of_the_schedules_has_a_channel() {
        let channel = released(&Name::scheduler());
        assert_eq!(channel, Some(schedules()));
        assert_eq!(released(&Name::new("scheduler").unwrap()), None);
    }
}
