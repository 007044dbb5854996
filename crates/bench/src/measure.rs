//! Latencies, rates and the report of a measurement.

use std::{io::Write as _, path::Path, time::Duration};

use anyhow::Context as _;
use comfy_table::Table;
use esker_support::{output, whole::WholeFile};

use crate::Program;

/// Latencies of one kind of operation.
#[derive(Debug, Default, Clone)]
pub(crate) struct Latencies(Vec<Duration>);

impl Latencies {
    pub(crate) fn push(&mut self, latency: Duration) {
        self.0.push(latency);
    }

    pub(crate) fn extend(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The mean of the latencies, in milliseconds.
    #[expect(clippy::cast_precision_loss, reason = "figures have three digits")]
    pub(crate) fn mean(&self) -> f64 {
        let total: Duration = self.0.iter().sum();
        round(total.as_secs_f64() * 1e3 / self.0.len().max(1) as f64)
    }

    /// A percentile of the latencies, in milliseconds.
    pub(crate) fn percentile(&mut self, percent: f64) -> f64 {
        self.0.sort_unstable();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss
        )]
        let index = (self.0.len() as f64 * percent / 100.0) as usize;
        self.0
            .get(index.min(self.0.len().saturating_sub(1)))
            .map_or(0.0, |latency| round(latency.as_secs_f64() * 1e3))
    }
}

/// Rounds to three decimals, for readable JSON.
pub(crate) fn round(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

/// The number per second.
#[expect(clippy::cast_precision_loss, reason = "figures have three digits")]
pub(crate) fn rate(count: u64, time: Duration) -> f64 {
    round(count as f64 / time.as_secs_f64().max(1e-9))
}

/// The average per item.
#[expect(clippy::cast_precision_loss, reason = "figures have three digits")]
pub(crate) fn per(total: u64, count: u64) -> f64 {
    round(total as f64 / count.max(1) as f64)
}

/// Prints the table, or the figures as JSON, and writes the figures to the file `out`.
pub(crate) fn report(
    program: &dyn Program,
    out: Option<&Path>,
    figures: &serde_json::Value,
    table: &Table,
) -> anyhow::Result<()> {
    if let Some(path) = out {
        let overwrite = true;
        WholeFile::create(path, overwrite)
            .and_then(|(whole, mut file)| writeln!(file, "{figures:#}").and_then(|()| whole.finish()))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    output::result(program.json(), format_args!("{figures:#}"), table.trim_fmt())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Duration, Latencies};

    #[test]
    #[ignore = "slow"]
    fn the_mean_is_in_milliseconds_and_zero_without_samples() {
        let latencies = Latencies([1, 1, 1, 7].map(Duration::from_millis).to_vec());
        assert_eq!(latencies.mean().to_string(), "2.5");
        assert_eq!(Latencies::default().mean().to_string(), "0");
    }
}
