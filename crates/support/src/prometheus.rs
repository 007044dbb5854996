//! Writes metrics in the text format of Prometheus.

use std::fmt::{Display, Write as _};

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
        let _infallible = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Self { text, name }
    }

    /// Appends a sample with these labels and their values.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(self.name);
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
    use super::MetricFamily;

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
