//! The cron dialect: croner's, plus common spellings from other schedulers.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};

/// The highest second, minute, hour, day and month. Schedulers disagree on the last day of the week.
const HIGHEST: [u8; 5] = [59, 59, 23, 31, 12];
/// How many values each field has, except the year.
const SIZES: [u64; 6] = [60, 60, 24, 31, 12, 7];
const NAMES: [&str; 7] = ["second", "minute", "hour", "day", "month", "day of the week", "year"];

/// Rewrites an expression in croner's dialect. That is the stored form.
pub(super) fn normalize(expression: &str, zone: &str) -> Result<String, String> {
    let mut fields: Vec<_> = expression.split_whitespace().collect();
    if let Some(("CRON_TZ" | "TZ", named)) = fields.first().and_then(|first| first.split_once('=')) {
        fields.remove(0);
        if !named.eq_ignore_ascii_case(zone) {
            return Err(format!(
                "{expression:?} conflicts with the time zone {zone:?}; write {:?} and set the time zone to {named:?}",
                fields.join(" ")
            ));
        }
    }
    match fields[..] {
        [name] if name.eq_ignore_ascii_case("@midnight") => return Ok("@daily".to_owned()),
        [name] if name.eq_ignore_ascii_case("@reboot") => {
            return Err("\"@reboot\" is not a time; run the job when your program starts instead".to_owned());
        }
        _ => {}
    }
    let mut highest = HIGHEST.into_iter().skip(usize::from(fields.len() == 5));
    let fields = fields.into_iter().map(|field| match highest.next() {
        Some(highest) => {
            field.split(',').map(|item| close_range(item, highest)).collect::<Vec<_>>().join(",")
        }
        None => field.to_owned(),
    });
    Ok(fields.collect::<Vec<_>>().join(" "))
}

/// Turns `5/15` into `5-59/15`.
fn close_range(item: &str, highest: u8) -> String {
    match item.split_once('/') {
        Some((start, step)) if start.parse::<u8>().is_ok() => format!("{start}-{highest}/{step}"),
        _ => item.to_owned(),
    }
}

/// Parses a normalized expression.
pub(super) fn parse(expression: &str) -> Result<Cron, String> {
    let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
    parser.parse(expression).map_err(|error| {
        let invalid = fields(expression).find(|&(index, field)| {
            let mut alone: [&str; 7] = ["*"; 7];
            alone[index] = field;
            parser.parse(&alone.join(" ")).is_err()
        });
        let place: String = invalid.map(|(index, _)| format!("invalid {}: ", NAMES[index])).unwrap_or_default();
        format!(
            "{expression:?} is not a cron expression ({place}{}); write minute, hour, day, month and day of the week, like \
             \"0 3 * * *\"",
            error.to_string().trim_start_matches("Component error: ").trim_end_matches('.').replace(char::is_control, "?")
        )
    })
}

/// Each field with its index in [`NAMES`]. Empty if there are too few or too many.
fn fields(expression: &str) -> impl Iterator<Item = (usize, &str)> {
    let count: usize = expression.split(' ').count();
    (usize::from(count == 5)..).zip(expression.split(' ')).filter(move |_| (5..=7).contains(&count))
}

/// A warning if this valid expression may not mean what it seems to: `*/90` in the minutes is due every hour.
pub(super) fn warning(expression: &str) -> Option<String> {
    fields(expression).find_map(|(index, field)| {
        let step: u64 = field.split(',').filter_map(|item| item.split_once('/')?.1.parse().ok()).max()?;
        (step > *SIZES.get(index)?).then(|| {
            format!(
                "{expression:?} has a step of {step} for the {}, which exceeds that field, so only its first value \
                 matches; for a fixed interval, use @every",
                NAMES[index]
            )
        })
    })
}

/// Refuses a valid expression that cron would run on other days. It requires both day fields to match whenever one starts with
/// `*`, while croner treats `*/n` like any other restriction.
pub(super) fn check_days(expression: &str, cron: &Cron) -> Result<(), String> {
    let fields: Vec<_> = expression.split(' ').collect();
    let (time, days) = fields.split_at_checked(if fields.len() == 5 { 2 } else { 3 }).unwrap_or_default();
    let Some((&[day, month, weekday], year)) = days.split_first_chunk() else { return Ok(()) };
    let pattern = &cron.pattern;
    let needs_both = pattern.is_dom_wildcard() || pattern.is_dow_wildcard() || pattern.matches_dom_and_dow();
    if needs_both || !(day.starts_with('*') || weekday.starts_with('*')) {
        return Ok(());
    }

    let with_days = |day: &str, weekday: &str| [time, &[day, month, weekday], year].concat().join(" ");
    let both = with_days(day, &format!("+{weekday}"));
    let either = with_days(&day.replace('*', "1-31"), &weekday.replace('*', "0-6"));
    Err(format!(
        "cron requires both day fields to match if one starts with *; write '{both}' to run on the same days as cron, or \
         '{either}' to keep running when either matches"
    ))
}
