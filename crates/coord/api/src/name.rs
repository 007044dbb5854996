//! Checked names (CX-06).

use std::{borrow::Borrow, fmt, sync::Arc};

use esker_db_api::RESERVED;

use crate::{Error, Result};

/// The start of the names of outboxes' queues, after the reserved prefix.
pub const OUTBOX_PREFIX: &str = "outbox:";

const MAX_NAME_BYTES: usize = 200;
const MAX_LOCAL_NAME_BYTES: usize = 1 << 16;

/// The validated name of a channel, stream, queue, outbox, lock or schedule.
///
/// It is not blank, has at most 200 bytes and no control characters, and does not start with the reserved prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

impl Name {
    /// Validates a name.
    pub fn new(name: &str) -> Result<Self> {
        Self::check(name, MAX_NAME_BYTES, "it must not be longer than 200 bytes")?;
        Ok(Self(name.into()))
    }

    /// Validates the key of a job. It follows the rules of names, but may be as long as a URL.
    #[doc(hidden)]
    pub fn check_key(key: &str) -> Result<()> {
        Self::check(key, 2048, "a key must not be longer than 2048 bytes")
    }

    fn check(name: &str, max_bytes: usize, reason_if_too_long: &'static str) -> Result<()> {
        if name.starts_with(RESERVED) {
            return Err(Error::ReservedName {
                name: name.to_owned(),
            });
        }
        let invalid = |reason| {
            Err(Error::InvalidName {
                name: name.chars().take(MAX_NAME_BYTES).collect(),
                reason,
            })
        };
        if name.trim().is_empty() {
            return invalid("it must not be blank");
        }
        if name.len() > max_bytes {
            return invalid(reason_if_too_long);
        }
        if name.chars().any(char::is_control) {
            return invalid("it must not contain control characters");
        }
        Ok(())
    }

    /// Wraps a name that was already validated, such as one that an engine has stored.
    pub fn trusted(name: impl Into<Arc<str>>) -> Self {
        Self(name.into())
    }

    /// A name that the store reserves for itself.
    pub(crate) fn reserved(rest: &str) -> Self {
        Self(format!("{RESERVED}{rest}").into())
    }

    /// Returns the name of a queue's journal: the stream that records its jobs' changes of state (CJ-15).
    pub fn journal(queue: &Self) -> Self {
        Self::reserved(&format!("journal:{queue}"))
    }

    /// The name of the lock that elects the one process that fires the schedules (CD-02).
    #[doc(hidden)]
    pub fn scheduler() -> Self {
        Self::reserved("scheduler")
    }

    /// The name of an outbox's queue, which applications cannot use (CO-01).
    #[doc(hidden)]
    pub fn outbox_queue(outbox: &Self) -> Self {
        Self::reserved(&format!("{OUTBOX_PREFIX}{outbox}"))
    }

    /// The name of the lock that lets only one process at a time run a stream's consumer (CS-14). The escapes keep
    /// different pairs of names apart.
    #[doc(hidden)]
    pub fn consumer_lock(stream: &str, consumer: &str) -> Self {
        let consumer = consumer
            .replace('%', "%25")
            .replace('@', "%40")
            .replace('\0', "%00");
        Self::reserved(&format!("consumer:{consumer}@{stream}"))
    }

    /// Names the queues among which serial keys and tenants count (CJ-65). It is empty for all queues but outboxes and the
    /// relay's hooks, which each have keys of their own. The engines' `key_space` does the same in SQL.
    #[doc(hidden)]
    pub fn key_space(&self) -> &str {
        let is_apart = self.0.starts_with(RESERVED) || self.0.starts_with("hook.");
        if is_apart { &self.0 } else { "" }
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The validated name of a consumer, owner or worker. It is not blank, and has at most 64 KiB.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LocalName(Arc<str>);

impl LocalName {
    /// Validates a name.
    pub fn new(name: &str) -> Result<Self> {
        let reason = if name.trim().is_empty() {
            "it must not be blank"
        } else if name.len() > MAX_LOCAL_NAME_BYTES {
            "it must not be longer than 65536 bytes"
        } else {
            return Ok(Self(name.into()));
        };
        Err(Error::InvalidName {
            name: name.chars().take(MAX_NAME_BYTES).collect(),
            reason,
        })
    }

    /// Wraps a name that was already validated, such as one that an engine has stored.
    pub fn trusted(name: impl Into<Arc<str>>) -> Self {
        Self(name.into())
    }

    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

// Lets both kinds of name be printed and borrowed as strings.
macro_rules! text {
    ($($name:ident)*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }
    )*};
}

text!(Name LocalName);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cx_06_shared_names_are_checked() {
        for name in [
            "",
            " ",
            "\t",
            "a\nb",
            "a\u{0}",
            "\u{7f}x",
            &"a".repeat(201),
            &"é".repeat(101),
        ] {
            assert!(
                matches!(Name::new(name), Err(Error::InvalidName { .. })),
                "{name:?}"
            );
        }
        for name in ["__alkstore_", "__alkstore_scheduler"] {
            assert!(
                matches!(Name::new(name), Err(Error::ReservedName { .. })),
                "{name:?}"
            );
        }
        for name in ["a", "__alkstore", " a b ", "Ünïcode/€", &"a".repeat(200)] {
            assert_eq!(Name::new(name).unwrap().as_str(), name);
        }
    }

    #[test]
    fn cx_06_local_names_are_not_blank_and_have_at_most_64_kib() {
        let too_long = LocalName::new(&"a".repeat(65_537));
        assert!(matches!(too_long, Err(Error::InvalidName { name, .. }) if name.len() == 200));
        assert!(matches!(LocalName::new(" \n"), Err(Error::InvalidName { .. })));
        for name in ["__alkstore_x", "a\nb", &"a".repeat(65_536)] {
            assert_eq!(LocalName::new(name).unwrap().as_str(), name);
        }
    }
}
