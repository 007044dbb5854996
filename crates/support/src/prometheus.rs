//! Writes metrics in the text format of Prometheus.

use std::{
    fmt::{Display, Write as _},
    time::Duration,
};

/// The upper bounds of a histogram's buckets, in seconds.
const BUCKET_BOUNDS: [f64; 13] = [
    0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0,
];

/// Counts durations in buckets from 5 ms to an hour.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    /// The last bucket has no bound.
    counts: [u64; BUCKET_BOUNDS.len() + 1],
    sum: f64,
}

impl Histogram {
    /// Adds a duration.
    pub fn record(&mut self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        self.counts[BUCKET_BOUNDS.partition_point(|bound| *bound < seconds)] += 1;
        self.sum += seconds;
    }
}

/// One metric, to which samples can be added.
pub struct MetricFamily<'a> {
    text: &'a mut String,
    name: &'a str,
}

impl<'a> MetricFamily<'a> {
    /// Appends the metric's description to `text`. A name that ends in `_total` is a counter, and any other a gauge.
    pub fn new(text: &'a mut String, name: &'a str, help: &str) -> Self {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        Self::of_kind(text, name, help, kind)
    }

    /// Like [`new`](Self::new), for a metric whose samples are [histograms](Self::distribution).
    pub fn histogram(text: &'a mut String, name: &'a str, help: &str) -> Self {
        Self::of_kind(text, name, help, "histogram")
    }

    fn of_kind(text: &'a mut String, name: &'a str, help: &str, kind: &str) -> Self {
        let _infallible = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Self { text, name }
    }

    /// Appends a sample with these labels and their values.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, value);
    }

    /// Appends the buckets, the sum and the count of a histogram.
    pub fn distribution(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        let bounds = BUCKET_BOUNDS
            .iter()
            .map(f64::to_string)
            .chain(["+Inf".to_owned()]);
        let mut total = 0;
        for (bound, count) in bounds.zip(histogram.counts) {
            total += count;
            self.line("_bucket", &[labels, &[("le", &bound)]].concat(), total);
        }

        self.line("_sum", labels, histogram.sum);
        self.line("_count", labels, total);
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(self.name);
        self.text.push_str(suffix);
        for (index, (label, text)) in labels.iter().enumerate() {
            let separator = if index == 0 { '{' } else { ',' };
            let escaped = text.replace('\\', r"\\").replace('"', "\\\"");
            let _infallible = write!(
                self.text,
                "{separator}{label}=\"{}\"",
                escaped.replace('\n', r"\n")
            );
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _infallible = writeln!(self.text, "{end} {value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cj_49_a_histogram_counts_a_duration_in_each_bucket_that_reaches_it() {
        let mut histogram = Histogram::default();
        for millis in [500, 1000, 1250, 7_200_000] {
            histogram.record(Duration::from_millis(millis));
        }
        let mut text = String::new();
        MetricFamily::histogram(&mut text, "a", "A.").distribution(&[("b", "c")], &histogram);

        for line in [
            "# TYPE a histogram",
            r#"a_bucket{b="c",le="0.25"} 0"#,
            r#"a_bucket{b="c",le="1"} 2"#,
            r#"a_bucket{b="c",le="3600"} 3"#,
            r#"a_bucket{b="c",le="+Inf"} 4"#,
            r#"a_sum{b="c"} 7202.75"#,
            r#"a_count{b="c"} 4"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }

    #[test]
    fn relay_24_a_metric_has_its_type_and_escaped_labels() {
        let mut text = String::new();
        MetricFamily::new(&mut text, "a_total", "A.").sample(&[("b", "\\\"\n"), ("c", "d")], 1);
        MetricFamily::new(&mut text, "e", "E.").sample(&[], 2);
        let expected = [
            "# HELP a_total A.",
            "# TYPE a_total counter",
            r#"a_total{b="\\\"\n",c="d"} 1"#,
            "# HELP e E.",
            "# TYPE e gauge",
            "e 2",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
