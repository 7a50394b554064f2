//! Checks of a Prometheus page.

use harness::eventually;

use super::LIMIT;

/// Scrapes until the page has every expected line, which is either a `# TYPE` line or a sample.
///
/// A sample such as `tasks{state="dead"} 1` stands for a series of the group `example` that has at least these labels.
/// A `name` label selects another group. The value `*` stands for any number, and `+` for a positive one.
#[track_caller]
pub(crate) fn wait_for_metrics(mut scrape: impl FnMut() -> String, expected: &str) {
    eventually(LIMIT, || {
        let page = scrape();
        let mut lines = expected.lines().map(str::trim).filter(|line| !line.is_empty());
        match lines.find(|wanted| !page.lines().any(|line| line == *wanted || is_sample_of(line, wanted))) {
            Some(missing) => Err(format!("no {missing} in {page}")),
            None => Ok(()),
        }
    });
}

fn is_sample_of(line: &str, wanted: &str) -> bool {
    let (Some((name, labels, value)), Some(wanted)) = (parse(line), parse(wanted)) else { return false };
    let group = (!wanted.1.iter().any(|label| label.starts_with("name="))).then_some("name=\"example\"");
    name == wanted.0
        && wanted.1.iter().chain(&group).all(|label| labels.contains(label))
        && value.parse::<f64>().is_ok_and(|value| match wanted.2 {
            "*" => true,
            "+" => value > 0.0,
            number => number.parse() == Ok(value),
        })
}

/// The name, labels and value of a sample.
fn parse(line: &str) -> Option<(&str, Vec<&str>, &str)> {
    let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    Some((name, labels.trim_end_matches('}').split_terminator(',').collect(), value))
}
