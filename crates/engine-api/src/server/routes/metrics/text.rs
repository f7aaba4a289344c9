//! Writes Prometheus's text format, version 0.0.4.

use std::{
    fmt::{Display, Write},
    time::Duration,
};

use shoal_types::metrics::Histogram;

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Label names and their values.
pub(super) type Labels<'a> = [(&'a str, &'a str)];

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The body of a response to a scrape.
#[derive(Debug, Default)]
pub(super) struct Exposition(String);

impl Exposition {
    /// Starts a metric. Each name may be used once, and `help` is one line without backslashes.
    pub(super) fn family<'a>(&'a mut self, name: &'a str, kind: Kind, help: &'a str) -> Family<'a> {
        Family {
            text: &mut self.0,
            name,
            header: Some((kind, help)),
        }
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }
}

/// One metric. Without samples it writes nothing.
pub(super) struct Family<'a> {
    text: &'a mut String,
    name: &'a str,
    header: Option<(Kind, &'a str)>,
}

impl Family<'_> {
    /// Writes one sample. `value` must be a finite number.
    pub(super) fn sample(&mut self, labels: &Labels<'_>, value: impl Display) {
        self.line("", labels, &value);
    }

    /// Writes the cumulative buckets, the sum and the count of a histogram, in seconds.
    pub(super) fn histogram(&mut self, labels: &Labels<'_>, histogram: &Histogram) {
        let bounds = Histogram::BOUNDS_MS.iter();
        let bounds = bounds.map(|bound| Duration::from_millis(*bound).as_secs_f64().to_string());
        let mut count = 0_u64;
        for (bound, values) in bounds.chain(["+Inf".to_owned()]).zip(histogram.buckets) {
            count = count.saturating_add(values);
            let mut labels = labels.to_vec();
            labels.push(("le", bound.as_str()));
            self.line("_bucket", &labels, &count);
        }
        self.line("_sum", labels, &histogram.sum.as_secs_f64());
        self.line("_count", labels, &count);
    }

    fn line(&mut self, suffix: &str, labels: &Labels<'_>, value: &dyn Display) {
        let (text, name) = (&mut *self.text, self.name);
        if let Some((kind, help)) = self.header.take() {
            let kind = match kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Histogram => "histogram",
            };
            text.extend([
                "# HELP ",
                name,
                " ",
                help,
                "\n# TYPE ",
                name,
                " ",
                kind,
                "\n",
            ]);
        }
        text.extend([name, suffix]);
        for (index, &(label, value)) in labels.iter().enumerate() {
            text.extend([if index == 0 { "{" } else { "," }, label, "=\""]);
            if value.contains(['\\', '"', '\n']) {
                let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
                text.push_str(&escaped.replace('\n', "\\n"));
            } else {
                text.push_str(value);
            }
            text.push('"');
        }
        if !labels.is_empty() {
            text.push('}');
        }
        // Writing to a string cannot fail.
        let _ = writeln!(text, " {value}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_use_the_prometheus_text_format() {
        let mut out = Exposition::default();
        out.family("unused", Kind::Gauge, "Nothing.");
        let mut family = out.family("a_total", Kind::Counter, "A count.");
        family.sample(&[], 1);
        family.sample(&[("x", "\\\"} 1\nb"), ("y", "é")], 0.5);
        let expected = r#"# HELP a_total A count.
# TYPE a_total counter
a_total 1
a_total{x="\\\"} 1\nb",y="é"} 0.5
"#;
        assert_eq!(out.into_text(), expected);
    }

    #[test]
    fn histogram_buckets_are_exported_with_cumulative_counts() {
        let mut histogram = Histogram::default();
        histogram.observe(Duration::from_millis(250));
        histogram.observe(Duration::from_secs(20));
        let mut out = Exposition::default();
        out.family("t", Kind::Histogram, "A time.")
            .histogram(&[("x", "1")], &histogram);
        let text = out.into_text();
        for line in [
            r#"t_bucket{x="1",le="0.1"} 0"#,
            r#"t_bucket{x="1",le="0.25"} 1"#,
            r#"t_bucket{x="1",le="10"} 1"#,
            r#"t_bucket{x="1",le="+Inf"} 2"#,
            r#"t_sum{x="1"} 20.25"#,
            r#"t_count{x="1"} 2"#,
        ] {
            assert!(text.lines().any(|written| written == line), "{text}");
        }
    }
}
