//! The options of a handle, each with its default.

use std::time::Duration;

use esker_db_api::Clock;

use crate::Error;

/// The options of a handle. `Options::default()` suits a server. Durations are more than zero and at most a year.
#[derive(Debug, Clone)]
pub struct Options {
    /// The schema that holds all tables of the handle. Handles on different schemas of one database do not see each other.
    /// Default `esker`; also `?schema=` in the URL.
    pub schema: String,
    /// Creates the schema if the database does not have it; otherwise opening fails with [`Error::NoSchema`]. Default true.
    pub create: bool,
    /// The most connections that the pool holds; the listening connection is one more. Held transactions, and calls that wait
    /// for one, use at most three quarters of them, so that others such as heartbeats go on. Default 10; also `?pool_size=`
    /// in the URL.
    pub pool_size: usize,
    /// The URL of the listening connection, for a main URL that leads to a transaction pooler: poolers deliver no
    /// notifications (CW-08). Default: the main URL; also `?listener=` in the URL, percent-encoded.
    pub listener_url: Option<String>,
    /// The time limit for connecting. Default 5 s; `connect_timeout` in the URL and `PGCONNECT_TIMEOUT` override it.
    pub connect_timeout: Duration,
    /// The time limit of an operation, with its wait for a connection. After it the operation is cancelled on the server.
    /// It also limits each step of opening, such as the upgrade of the tables, and the making of the listening connection.
    /// Default 40 s, which is longer than another process's transaction can be idle.
    pub operation_timeout: Duration,
    /// The time after which the server rolls back an idle transaction, so that nobody waits for it any longer (CT-05). The
    /// next call of the transaction fails. Default 30 s.
    pub idle_transaction: Duration,
    /// The interval at which waiters read again even without a wake (CW-05). Default 5 s.
    pub safety_interval: Duration,
    /// The interval at which waiters read again while no notifications arrive at all (CW-08). Default 500 ms.
    pub poll_interval: Duration,
    /// The interval at which the listening connection is checked, and the time limit for its answer. This finds
    /// connections that died silently. Default 10 s.
    pub heartbeat: Duration,
    /// The time limit for the notification that the handle sends itself at the start. If it does not arrive, the handle
    /// polls (CW-08). Default 2 s.
    pub probe_timeout: Duration,
    /// The clock of a test. Default `None`: the database's clock, so that all hosts agree (CX-04).
    pub clock: Option<Clock>,
    /// The most calls of one kind that wait for a batch; further callers wait until there is space. Default 1,024.
    pub waiting: usize,
    /// The most calls in one batch, which is one statement and one commit. Default 256.
    pub max_batch: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            schema: "esker".to_owned(),
            create: true,
            pool_size: 10,
            listener_url: None,
            connect_timeout: Duration::from_secs(5),
            operation_timeout: Duration::from_secs(40),
            idle_transaction: Duration::from_secs(30),
            safety_interval: Duration::from_secs(5),
            poll_interval: Duration::from_millis(500),
            heartbeat: Duration::from_secs(10),
            probe_timeout: Duration::from_secs(2),
            clock: None,
            waiting: 1024,
            max_batch: 256,
        }
    }
}

impl Options {
    /// The longest identifier of Postgres, in bytes.
    const MAX_IDENTIFIER_BYTES: usize = 63;

    /// The longest duration. Timers can hold it.
    const MAX_DURATION: Duration = Duration::from_hours(365 * 24);

    /// The number of connections that are kept for work that waits for no held transaction.
    pub(crate) fn reserved(&self) -> usize {
        self.pool_size.div_ceil(4)
    }

    /// Refuses values that cannot work.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let refuse = |option, reason| Err(Error::InvalidOption { option, reason });

        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if !(1..=Self::MAX_IDENTIFIER_BYTES).contains(&self.schema.len()) || !self.schema.bytes().all(plain) {
            return refuse("schema", "must have 1 to 63 letters, digits, - and _");
        }
        if self.schema.starts_with("pg_") || self.schema == "information_schema" {
            return refuse("schema", "is reserved by Postgres");
        }

        // A held transaction occupies a connection, and may wait for work that needs another.
        if !(2..=10_000).contains(&self.pool_size) {
            return refuse("pool_size", "must be between 2 and 10000");
        }
        for (option, value) in [("waiting", self.waiting), ("max_batch", self.max_batch)] {
            if !(1..=1 << 20).contains(&value) {
                return refuse(option, "must be between 1 and 1048576");
            }
        }

        let durations = [
            ("connect_timeout", self.connect_timeout),
            ("operation_timeout", self.operation_timeout),
            ("idle_transaction", self.idle_transaction),
            ("safety_interval", self.safety_interval),
            ("poll_interval", self.poll_interval),
            ("heartbeat", self.heartbeat),
            ("probe_timeout", self.probe_timeout),
        ];
        for (option, value) in durations {
            if value.is_zero() || value > Self::MAX_DURATION {
                return refuse(option, "must be more than zero and at most 365 days");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(change: impl FnOnce(&mut Options)) -> &'static str {
        let mut options = Options::default();
        change(&mut options);
        match options.check() {
            Err(Error::InvalidOption { option, .. }) => option,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn cx_02_options_that_cannot_work_are_refused_by_name() {
        assert!(Options::default().check().is_ok());
        assert_eq!(refused(|o| o.schema = String::new()), "schema");
        assert_eq!(refused(|o| o.schema = "s".repeat(64)), "schema");
        assert_eq!(refused(|o| o.schema = "pg_mine".to_owned()), "schema");
        for bad in ["a\0b", "a\"b", "a'b", "a$$b", "{schema}", "é"] {
            assert_eq!(refused(|o| o.schema = bad.to_owned()), "schema", "{bad}");
        }
        assert_eq!(refused(|o| o.pool_size = 1), "pool_size");
        assert_eq!(refused(|o| o.waiting = 0), "waiting");
        assert_eq!(refused(|o| o.max_batch = 0), "max_batch");
        assert_eq!(refused(|o| o.heartbeat = Duration::ZERO), "heartbeat");
        assert_eq!(refused(|o| o.poll_interval = Duration::ZERO), "poll_interval");
    }

    #[test]
    fn cx_05_a_duration_that_no_timer_holds_is_refused_by_name() {
        assert_eq!(refused(|o| o.connect_timeout = Duration::MAX), "connect_timeout");
        assert_eq!(
            refused(|o| o.operation_timeout = Duration::MAX),
            "operation_timeout"
        );
        assert_eq!(refused(|o| o.safety_interval = Duration::MAX), "safety_interval");
        assert_eq!(refused(|o| o.poll_interval = Duration::MAX), "poll_interval");
        assert_eq!(refused(|o| o.heartbeat = Duration::MAX), "heartbeat");
        assert_eq!(refused(|o| o.probe_timeout = Duration::MAX), "probe_timeout");
        let year = Options {
            operation_timeout: Duration::from_hours(365 * 24),
            ..Options::default()
        };
        assert!(year.check().is_ok());
    }
}
