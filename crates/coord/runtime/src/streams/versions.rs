//! The version of a consumer decides which workers may run it (CS-28, CS-29).

use crate::{ConsumerChange, Error, FIRST_CONSUMER_VERSION, Result, Stream};

/// Where a consumer goes on under another version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionStart {
    /// At the first event. This is refused where a [rewind](Stream::rewind) is.
    Rewound,
    /// At its saved offset.
    Saved,
}

pub(crate) fn check_version(version: i64) -> Result<()> {
    if version < FIRST_CONSUMER_VERSION {
        return Err(Error::option(
            "version",
            format!("it must be at least 1, not {version}"),
        ));
    }
    Ok(())
}

impl Stream {
    /// Gives a consumer to the workers of this [version](crate::ConsumerOptions::version), as for a rollback. Returns its
    /// previous version, or `None` if it does not exist. A consumer that has the version already does not move.
    pub async fn set_consumer_version(
        &self,
        consumer: &str,
        version: i64,
        start: VersionStart,
    ) -> Result<Option<i64>> {
        check_version(version)?;
        self.replace_version(consumer, version, start, |stored| stored != version)
            .await
    }

    /// Takes a consumer over from a lower version, and returns its previous one.
    pub(crate) async fn raise_version(&self, consumer: &str, version: i64) -> Result<Option<i64>> {
        self.replace_version(consumer, version, VersionStart::Rewound, |stored| {
            stored < version
        })
        .await
    }

    async fn replace_version(
        &self,
        consumer: &str,
        to: i64,
        start: VersionStart,
        is_replaced: impl Fn(i64) -> bool,
    ) -> Result<Option<i64>> {
        let rewinds = start == VersionStart::Rewound;
        loop {
            let stored = self.stored_consumer(consumer).await?.map(|stored| stored.version);
            let Some(from) = stored.filter(|version| is_replaced(*version)) else {
                return Ok(stored);
            };
            if rewinds {
                self.check_rewind(consumer).await?;
            }
            if self
                .change_consumer(consumer, ConsumerChange::Version { from, to, rewinds })
                .await?
            {
                return Ok(stored);
            }
        }
    }
}
