//! Which rows to measure: those whose name begins with an argument, or all if there is no argument.

use harness::bench::report;

pub fn includes(row: &str) -> bool {
    let prefixes = report::own_arguments();
    prefixes.is_empty() || prefixes.iter().any(|prefix| row.starts_with(prefix))
}

/// Exits with the list of all rows if an argument selects none of them.
pub fn refuse_unknown(rows: &[String]) {
    let is_known = |prefix: &String| rows.iter().any(|row| row.starts_with(prefix));
    if !report::own_arguments().iter().all(is_known) {
        report::exit_with_usage(&format!(
            "[ROW]..., each the beginning of one of these:\n  {}",
            rows.join("\n  ")
        ));
    }
}
