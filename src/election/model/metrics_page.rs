//! Joins several Prometheus pages into one.

use std::collections::HashSet;

/// Joins the results of several `metrics()` calls into one valid Prometheus page.
///
/// Concatenating them is not enough: the format allows one header for each metric, followed by all its samples. The
/// groups need different names, because only the first of two identical series is kept.
/// [The guide](crate::guide::monitoring#several-electors-in-one-process) has an example.
pub fn join_metrics(pages: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let pages: Vec<_> = pages.into_iter().collect();
    // The name and lines of each metric. The first entry takes the lines before any header.
    let mut families = vec![("", String::new())];
    let mut seen = HashSet::new();
    for page in &pages {
        let mut current = 0;
        for line in page.as_ref().lines() {
            let identity = match line.split(' ').collect::<Vec<_>>()[..] {
                ["#", header @ ("HELP" | "TYPE"), name, ..] => {
                    current = families.iter().position(|(known, _)| *known == name).unwrap_or(families.len());
                    if current == families.len() {
                        families.push((name, String::new()));
                    }
                    (header, name)
                }
                _ => ("", line.rsplit_once(' ').map_or(line, |(series, _)| series)),
            };
            if seen.insert(identity) {
                families[current].1.extend([line, "\n"]);
            }
        }
    }
    families.into_iter().map(|(_, lines)| lines).collect()
}
