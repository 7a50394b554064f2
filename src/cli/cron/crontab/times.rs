//! The time fields of a job, as cronie and Debian's cron read them.

use std::time::SystemTime;

use crate::schedule::{Schedule, parse_duration};

/// Enough for days, hours, minutes and seconds, each with a space before its unit.
const MAX_INTERVAL_WORDS: usize = 8;
const WEEKDAYS: &str = "sunday monday tuesday wednesday thursday friday saturday";
const MONTHS: &str = "january february march april may june july august september october november december";

/// Splits a job's line into its schedule and the rest.
pub(super) fn split_schedule<'a>(line: &'a str, zone: &str) -> Result<(Schedule, &'a str), String> {
    let count = match line.split_whitespace().next().unwrap_or_default() {
        "@reboot" => {
            return Err(
                "@reboot is not a time; start the command as a service, or with `taskrunner run`".to_owned()
            );
        }
        "@every" => 1 + interval_words(line)?,
        first if first.starts_with('@') => 1,
        _ => 5,
    };
    let (mut fields, mut rest) = (Vec::new(), line);
    for _ in 0..count {
        let (field, after) =
            rest.split_once([' ', '\t']).ok_or("a job needs five time fields and a command")?;
        fields.push(field.to_owned());
        rest = after.trim_start();
    }
    if let [_, _, day, month, weekday] = &mut fields[..] {
        *month = abbreviate(month, MONTHS);
        *weekday = Vec::from_iter(abbreviate(weekday, WEEKDAYS).split(',').map(end_on_sunday)).join(",");
        // Unlike ours, cron's days must both match if either begins with a star.
        if day != "*" && weekday != "*" && (day.starts_with('*') || weekday.starts_with('*')) {
            weekday.insert(0, '+');
        }
    }
    let schedule = Schedule::cron(&fields.join(" "), zone);
    match schedule.validate(SystemTime::now()) {
        Err(error) if schedule.timing().is_empty() => Err(mistake(&fields).map_or(error, str::to_owned)),
        // A date that never comes, such as 31 February, is the usual way to turn a job off.
        Err(_) => Ok((schedule.never_due(), rest)),
        Ok(_) => Ok((schedule, rest)),
    }
}

/// How many of the words after `@every` belong to the interval, which may be `1h 30m`.
fn interval_words(line: &str) -> Result<usize, String> {
    let words = Vec::from_iter(line.split_whitespace().skip(1).take(MAX_INTERVAL_WORDS));
    let parse = |count: usize| parse_duration(&words[..count].join(" "));
    let count = (2..=words.len()).rfind(|count| parse(*count).is_ok()).unwrap_or(1);

    // A program such as `7z` begins with a digit too, but is neither a number nor a duration in the wrong case.
    let is_part = |word: &&str| {
        word.starts_with(|first: char| first.is_ascii_digit())
            && (word.parse::<f64>().is_ok() || parse_duration(&word.to_lowercase()).is_ok())
    };
    if words.get(count).is_some_and(is_part) {
        parse(count + 1).map_err(|error| format!("invalid interval: {error}"))?;
    }
    Ok(count)
}

/// A warning if Debian's cron accepts a job's line too, but runs it on other days.
pub(super) fn difference_from_debian(line: &str) -> Option<&'static str> {
    let weekday = line.split_whitespace().nth(4).filter(|_| !line.starts_with('@'))?;
    let mut ranges = weekday.split([',', '/']).filter_map(|part| part.split_once('-'));
    if weekday.contains('#') {
        Some("# picks one week of the month here, but Debian's cron ignores it, and runs the job every week")
    } else if ranges.any(|(from, to)| number(from) > Some(0) && number(to) == Some(0)) {
        Some(
            "this range of weekdays ends on Sunday here, but is empty for Debian's cron; write 7 for its end",
        )
    } else {
        None
    }
}

/// Turns `Sunday` into `Sun`.
fn abbreviate(field: &str, names: &str) -> String {
    let shorten = |part: &str| {
        let word = part.trim_end_matches([',', '-', '/']);
        position(word, names).map_or_else(|| part.to_owned(), |_| [&word[..3], &part[word.len()..]].concat())
    };
    field.split_inclusive([',', '-', '/']).map(shorten).collect()
}

/// Turns `6-0` into `6-7`.
fn end_on_sunday(range: &str) -> String {
    let start = range.strip_suffix("-0").filter(|start| number(start) > Some(0));
    start.map_or_else(|| range.to_owned(), |start| format!("{start}-7"))
}

fn position(word: &str, names: &str) -> Option<usize> {
    names.split(' ').position(|name| word.len() >= 3 && name.starts_with(&word.to_ascii_lowercase()))
}

fn number(word: &str) -> Option<usize> {
    word.parse().ok().or(position(word, WEEKDAYS)).or(position(word, MONTHS).map(|index| index + 1))
}

/// Why these fields are invalid, if the parser's own message would mislead or quote the command.
fn mistake(fields: &[String]) -> Option<&'static str> {
    // With a field missing, the last one is the start of the command.
    let is_time = |field: &String| {
        let mut words = field.split(|it: char| it.is_ascii_digit() || "*,/-#?+~".contains(it));
        field.starts_with('@')
            || !field.trim_start_matches('~').starts_with(['/', '-'])
                && words.all(|word| word.len() <= 3 && !word.contains(['=', '.']))
    };
    let mut ranges =
        fields.iter().flat_map(|it| it.split([',', '/', '+'])).filter_map(|it| it.split_once('-'));
    if !fields.iter().all(is_time) {
        Some("a job needs five time fields before its command")
    } else if fields.iter().any(|field| field.contains('~')) {
        Some("~ would pick another random time on each machine; write a fixed value from that range")
    } else if ranges.any(|(from, to)| number(to).is_some_and(|to| to > 0 && number(from) > Some(to))) {
        Some("a range cannot wrap around; write two, such as 22-23,0-2 for 22-2")
    } else {
        None
    }
}
