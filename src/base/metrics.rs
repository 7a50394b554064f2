//! Writes and joins pages in Prometheus's text format. It knows no particular metric.

use std::collections::HashSet;
use std::fmt::{self, Write};

/// Joins the results of several `metrics()` calls into one valid Prometheus page.
///
/// Concatenating them is not enough: the format allows one header for each metric, followed by all its samples. The
/// groups need different names, because only the first of two identical series is kept.
/// [The guide](crate::guide::monitoring#several-electors-in-one-process) has an example.
pub fn join_metrics(pages: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    // The name and lines of each metric. The first entry takes the lines before any header.
    let mut families = vec![(String::new(), String::new())];
    let mut seen = HashSet::new();
    for page in pages {
        let mut current = 0;
        for line in page.as_ref().lines() {
            let identity = match line.split(' ').collect::<Vec<_>>()[..] {
                ["#", header @ ("HELP" | "TYPE"), name, ..] => {
                    current = families.iter().position(|(known, _)| known == name).unwrap_or(families.len());
                    if current == families.len() {
                        families.push((name.to_owned(), String::new()));
                    }
                    &line[.."# ".len() + header.len() + " ".len() + name.len()]
                }
                _ => line.rsplit_once(' ').map_or(line, |(series, _)| series),
            };
            if !seen.contains(identity) {
                seen.insert(identity.to_owned());
                families[current].1.extend([line, "\n"]);
            }
        }
    }
    families.into_iter().map(|(_, lines)| lines).collect()
}

/// A group's metrics in the text format of Prometheus.
pub(crate) struct MetricsText {
    pub(crate) text: String,
    /// As the value of a label.
    group: String,
}

impl MetricsText {
    pub(crate) fn new(group: &str) -> Self {
        Self { text: String::new(), group: escaped(group) }
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl fmt::Display) {
        self.family(name, "gauge", help);
        self.sample(name, "", value);
    }

    pub(crate) fn family(&mut self, name: &str, kind: &str, help: &str) {
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a String takes everything");
    }

    pub(crate) fn sample(&mut self, name: &str, more_labels: &str, value: impl fmt::Display) {
        let group = &self.group;
        writeln!(self.text, "{name}{{name=\"{group}\"{more_labels}}} {value}")
            .expect("a String takes everything");
    }

    pub(crate) fn histogram<const N: usize>(&mut self, name: &str, help: &str, histogram: &Histogram<N>) {
        self.family(name, "histogram", help);
        let buckets = histogram.bounds.into_iter().zip(histogram.counts);
        self.histogram_samples(name, "", buckets, histogram.sum, histogram.count);
    }

    /// Each bucket is an upper bound, and how many values lie between it and the bound before.
    pub(crate) fn histogram_samples(
        &mut self,
        name: &str,
        more_labels: &str,
        buckets: impl Iterator<Item = (f64, u64)>,
        sum: f64,
        count: u64,
    ) {
        let (bucket, mut below) = (format!("{name}_bucket"), 0);
        for (bound, further) in buckets.filter(|(bound, _)| bound.is_finite()) {
            below += further;
            self.sample(&bucket, &format!("{more_labels},le=\"{bound}\""), below);
        }
        self.sample(&bucket, &format!("{more_labels},le=\"+Inf\""), count);
        self.sample(&format!("{name}_sum"), more_labels, sum);
        self.sample(&format!("{name}_count"), more_labels, count);
    }
}

/// Counts values by their size.
#[derive(Clone, Debug)]
pub(crate) struct Histogram<const N: usize> {
    bounds: [f64; N],
    /// How many values were at most as large as each bound, and larger than the one before.
    counts: [u64; N],
    count: u64,
    sum: f64,
}

impl<const N: usize> Histogram<N> {
    pub(crate) fn new(bounds: [f64; N]) -> Self {
        Self { bounds, counts: [0; N], count: 0, sum: 0.0 }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(count, other)| *count += other);
        self.count += other.count;
        self.sum += other.sum;
    }

    pub(crate) fn observe(&mut self, value: f64) {
        if let Some(bucket) = self.bounds.iter().position(|bound| value <= *bound) {
            self.counts[bucket] += 1;
        }
        self.count += 1;
        self.sum += value;
    }
}

/// A label's value may have any character, but three of them need a backslash.
pub(crate) fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}
