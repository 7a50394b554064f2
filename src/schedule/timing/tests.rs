//! When schedules are due, and which ones are refused.

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;

fn ms(time: &str) -> u64 {
    let time = time.parse::<Timestamp>().unwrap_or_else(|error| panic!("{time}: {error}"));
    u64::try_from(time.as_millisecond()).expect("a time after 1970")
}

/// The next times after `from`, by the clocks of the zone.
fn next_times(expression: &str, zone: &str, from: &str, count: usize) -> Vec<String> {
    let timing = ScheduleTiming::cron(expression, zone).expect("a good expression");
    let time_zone = TimeZone::get(zone).expect("a zone");
    let times = std::iter::successors(timing.next_after(ms(from)), |time| timing.next_after(*time));
    let shown = times.take(count).map(|time| {
        let time =
            Timestamp::from_millisecond(i64::try_from(time).expect("a time of this age")).expect("the same");
        // Like 2027-03-28T03:00:00+02:00[Europe/Berlin].
        let shown = time.to_zoned_datetime(time_zone.clone()).to_string();
        format!("{} {}", shown[5..16].replace('T', " "), &shown[19..25])
    });
    shown.collect()
}

/// A fixed time of day comes once a day, also if clocks show it never or twice. What runs each hour or half hour keeps its
/// distance.
#[test]
fn daylight_saving_neither_drops_nor_repeats_a_daily_task_in_three_time_zones() {
    let (berlin, new_york, lord_howe) = ("Europe/Berlin", "America/New_York", "Australia/Lord_Howe");
    let cases: [(&str, &str, &str, &[&str]); 13] = [
        // Clocks go from 2:00 to 3:00 on 28 March, and from 3:00 back to 2:00 on 31 October.
        (berlin, "30 2 * * *", "2027-03-27T12:00:00Z", &["03-28 03:00 +02:00", "03-29 02:30 +02:00"]),
        (berlin, "0 3 * * *", "2027-03-27T12:00:00Z", &["03-28 03:00 +02:00", "03-29 03:00 +02:00"]),
        (berlin, "30 2 * * *", "2027-10-30T12:00:00Z", &["10-31 02:30 +02:00", "11-01 02:30 +01:00"]),
        (berlin, "0 3 * * *", "2027-10-30T12:00:00Z", &["10-31 03:00 +01:00", "11-01 03:00 +01:00"]),
        (berlin, "0 * * * *", "2027-03-28T00:30:00Z", &["03-28 03:00 +02:00", "03-28 04:00 +02:00"]),
        (
            berlin,
            "0 * * * *",
            "2027-10-30T23:30:00Z",
            &["10-31 02:00 +02:00", "10-31 02:00 +01:00", "10-31 03:00 +01:00"],
        ),
        // From 2:00 to 3:00 on 14 March, and from 2:00 back to 1:00 on 7 November.
        (new_york, "15 2 * * *", "2027-03-13T12:00:00Z", &["03-14 03:00 -04:00", "03-15 02:15 -04:00"]),
        (new_york, "30 1 * * *", "2027-11-06T12:00:00Z", &["11-07 01:30 -04:00", "11-08 01:30 -05:00"]),
        // Sunday's run is not lost, and Monday has none.
        (new_york, "30 2 * * SUN", "2027-03-13T12:00:00Z", &["03-14 03:00 -04:00", "03-21 02:30 -04:00"]),
        // Only half an hour: from 2:00 back to 1:30 on 4 April, and from 2:00 to 2:30 on 3 October.
        (lord_howe, "45 1 * * *", "2027-04-03T12:00:00Z", &["04-04 01:45 +11:00", "04-05 01:45 +10:30"]),
        (lord_howe, "15 2 * * *", "2027-10-02T12:00:00Z", &["10-03 02:30 +11:00", "10-04 02:15 +11:00"]),
        (lord_howe, "15 2 * * *", "2027-04-03T12:00:00Z", &["04-04 02:15 +10:30", "04-05 02:15 +10:30"]),
        (
            lord_howe,
            "*/30 * * * *",
            "2027-04-03T14:20:00Z",
            &["04-04 01:30 +11:00", "04-04 01:30 +10:30", "04-04 02:00 +10:30"],
        ),
    ];
    for (zone, expression, from, expected) in cases {
        assert_eq!(next_times(expression, zone, from, expected.len()), expected, "{expression} {zone}");
    }
}

#[test]
fn a_fixed_time_that_is_skipped_at_the_end_of_its_day_runs_right_after_the_change() {
    // Clocks go from 23:00 on Saturday to 0:00 on Sunday.
    let times = next_times("30 23 * * SAT", "America/Nuuk", "2027-03-27T12:00:00Z", 2);
    assert_eq!(times, ["03-28 00:00 -01:00", "04-03 23:30 -01:00"]);
}

/// Clocks change here at or across midnight, at the end of a month or a year, by half an hour, or by a whole day.
const ODD_ZONES: [&str; 10] = [
    "Africa/Cairo",
    "America/Havana",
    "America/Nuuk",
    "America/Santiago",
    "America/Scoresbysund",
    "Asia/Dhaka",
    "Australia/Lord_Howe",
    "Europe/Berlin",
    "Pacific/Apia",
    "Pacific/Kiritimati",
];

proptest! {
    #![proptest_config(servers::cases(16))]

    #[test]
    fn a_fixed_time_is_due_once_when_the_clock_first_reaches_it(
        name in select(&ODD_ZONES),
        change in any::<Index>(),
        quarters in -8..8_i64,
        form in 0..4_usize,
        from_minutes in -180..180_i64,
    ) {
        let zone = TimeZone::get(name).expect("a zone");
        let changes = zone.following("1990-01-01T00:00:00Z".parse().expect("a time")).take(80);
        let change = *change.get(&Vec::from_iter(changes.map(|it| it.timestamp())));
        let minutes = jiff::SignedDuration::from_mins;
        let time = zone.to_offset(change - minutes(1)).to_datetime(change) + minutes(15 * quarters);
        let forms = ["%-M %-H * * %a", "%-M %-H %-d * *", "%-M %-H %-d %-m *", "0 %-M %-H %-d %-m * %Y"];
        let expression = time.strftime(forms[form]).to_string();

        let mut instants = (-16..16).map(|quarter| change + minutes(15 * quarter));
        let reached = instants.find(|at| zone.to_datetime(*at) >= time);
        let due = reached.unwrap_or_else(|| zone.to_timestamp(time).expect("a time of this age"));
        let [due, from] = [due, change + minutes(from_minutes)].map(|at| ms(&at.to_string()));

        let next = ScheduleTiming::cron(&expression, name).expect("a good expression").next_after(from);
        if from < due {
            prop_assert_eq!(next, Some(due), "{} around {}", expression, change);
        } else {
            prop_assert!(next.is_none_or(|next| next > due + 5 * 86_400_000), "{expression} around {change}");
        }
    }
}

#[test]
fn the_next_time_is_later_also_within_the_second_of_the_last_one() {
    let timing = ScheduleTiming::cron("* * * * * *", "UTC").expect("a good expression");
    assert_eq!([1000, 1001, 1999, 2000].map(|ms| timing.next_after(ms)), [2000, 2000, 2000, 3000].map(Some));
    let timing = ScheduleTiming::every(Duration::from_millis(250)).expect("a good interval");
    assert_eq!([0, 249, 250, 251].map(|ms| timing.next_after(ms)), [250, 250, 500, 500].map(Some));
}

#[test]
fn a_timing_is_read_as_it_was_written() {
    let every = |ms| ScheduleTiming::every(Duration::from_millis(ms)).expect("a good interval").text;
    assert_eq!(
        [10, 1500, 30_000, 5_400_000, 7_200_000, 172_800_000].map(every),
        ["every 10ms", "every 1500ms", "every 30s", "every 90m", "every 2h", "every 2d"]
    );
    for text in ["every 1500ms", "every 2d", "0 3 * * * Europe/Berlin", "@daily UTC"] {
        assert_eq!(ScheduleTiming::parse(text).expect("it was written so").text, text);
    }
    for odd in ["", "every", "every ", "every 5", "every s", "every 99999999999999999999d", "0 3 * * *"] {
        ScheduleTiming::parse(odd).expect_err(odd);
    }
}

/// What is planned for a schedule of every 10 s, in seconds.
fn planned(missed: Missed, done_until: u64, leads_since: u64, now: u64, most: usize) -> (Vec<u64>, u64) {
    let timing = ScheduleTiming::every(Duration::from_secs(10)).expect("a valid interval");
    let missed_until = Missed::until(leads_since * 1000, now * 1000);
    let (due, done) = timing.plan(missed, done_until * 1000, missed_until, now * 1000, most);
    (due.into_iter().map(|ms| ms / 1000).collect(), done / 1000)
}

#[test]
fn what_was_missed_without_a_leader_runs_once_or_not_or_each_time_and_what_comes_later_always_runs() {
    // Nobody led from 1000 to 1035, and now it is 1052.
    let of = |missed| planned(missed, 1000, 1035, 1052, 100);
    assert_eq!(of(Missed::Once), (vec![1010, 1040, 1050], 1050));
    assert_eq!(of(Missed::Skip), (vec![1040, 1050], 1050));
    assert_eq!(of(Missed::All), (vec![1010, 1020, 1030, 1040, 1050], 1050));
    assert_eq!(planned(Missed::All, 1000, 1035, 1052, 2), (vec![1010, 1020], 1020), "the rest comes later");
    for missed in [Missed::Once, Missed::Skip, Missed::All] {
        assert_eq!(planned(missed, 1050, 1035, 1059, 100), (vec![], 1050), "nothing is due");
        assert_eq!(planned(missed, 1050, 1035, 1060, 100), (vec![1060], 1060), "it is due now");
    }
}

#[test]
fn after_a_jump_of_the_servers_clock_a_schedule_goes_on_from_there() {
    // A day forward, with a leader all the time.
    assert_eq!(
        planned(Missed::Once, 1000, 900, 87_400, 100).0,
        [1010, 87_350, 87_360, 87_370, 87_380, 87_390, 87_400]
    );
    // A second back: nothing runs twice. And a day back.
    assert_eq!(planned(Missed::Once, 1010, 900, 1009, 100), (vec![], 1010));
    assert_eq!(planned(Missed::Once, 87_400, 900, 1000, 100), (vec![], 1000));
}

#[test]
fn several_fixed_times_of_day_each_run_once_when_the_clocks_change() {
    let from = |time| next_times("30 2,14 * * *", "Europe/Berlin", time, 3);
    assert_eq!(
        from("2027-03-27T20:00:00Z"),
        ["03-28 03:00 +02:00", "03-28 14:30 +02:00", "03-29 02:30 +02:00"]
    );
    assert_eq!(
        from("2027-10-30T20:00:00Z"),
        ["10-31 02:30 +02:00", "10-31 14:30 +01:00", "11-01 02:30 +01:00"]
    );
    // From within the repeated hour.
    assert_eq!(from("2027-10-31T01:10:00Z")[0], "10-31 14:30 +01:00");
}

#[test]
fn every_crontab_form_that_names_a_time_works() {
    // 2027 starts on a Friday.
    for (expression, expected) in [
        ("@yearly", ["01-01 00:00", "01-01 00:00"]),
        ("@annually", ["01-01 00:00", "01-01 00:00"]),
        ("@monthly", ["02-01 00:00", "03-01 00:00"]),
        ("@weekly", ["01-03 00:00", "01-10 00:00"]),
        ("@daily", ["01-02 00:00", "01-03 00:00"]),
        ("@midnight", ["01-02 00:00", "01-03 00:00"]),
        ("@hourly", ["01-01 01:00", "01-01 02:00"]),
        ("07\t09  * * 7", ["01-03 09:07", "01-10 09:07"]),
        ("0 9 * * 0", ["01-03 09:00", "01-10 09:00"]),
        ("0 9 * * sat-sun", ["01-02 09:00", "01-03 09:00"]),
        ("0 9 * Feb,mar tue", ["02-02 09:00", "02-09 09:00"]),
        ("0 1-9/4,20-22 * * *", ["01-01 01:00", "01-01 05:00"]),
        ("*/90 * * * *", ["01-01 01:00", "01-01 02:00"]),
        ("0 9 2 * MON", ["01-02 09:00", "01-04 09:00"]),
        ("0 9 1-7 * +*/7", ["01-03 09:00", "02-07 09:00"]),
    ] {
        let times = next_times(expression, "UTC", "2027-01-01T00:00:00Z", 2);
        assert_eq!(times, expected.map(|time| format!("{time} +00:00")), "{expression}");
    }
}

#[test]
fn spellings_of_other_schedulers_are_stored_in_a_form_that_every_release_reads() {
    for (expression, stored) in [
        ("@every 5m", "every 5m"),
        ("@every 1h30m", "every 90m"),
        ("@every 1h 30m", "every 90m"),
        ("@every 1.5h", "every 90m"),
        ("@midnight", "@daily UTC"),
        ("CRON_TZ=UTC 0 3 * * *", "0 3 * * * UTC"),
        ("TZ=UTC @every 1s500ms", "every 1500ms"),
        ("0/15 * * * *", "0-59/15 * * * * UTC"),
        ("0 1,4/6 2/5 3/3 *", "0 1,4-23/6 2-31/5 3-12/3 * UTC"),
        ("5/20 5/20 5/6 * * ?", "5-59/20 5-59/20 5-23/6 * * ? UTC"),
    ] {
        assert_eq!(ScheduleTiming::cron(expression, "UTC").expect(expression).text, stored);
        if let Some(stored) = stored.strip_suffix(" UTC") {
            stored.parse::<Cron>().expect("croner's default parser reads it");
        }
    }
    for (expression, advice) in [
        ("CRON_TZ=Asia/Tokyo 0 3 * * *", r#"write "0 3 * * *" and set the time zone to "Asia/Tokyo""#),
        ("@every 1 30m", "a unit is missing"),
        ("@every 5M", "like \"1h30m\""),
        ("@reboot", "when your program starts"),
        ("0 3 * * 1/2", "X-Y/2"),
    ] {
        let error = ScheduleTiming::cron(expression, "UTC").expect_err(expression);
        assert!(error.contains(advice), "{error}");
    }
}

#[test]
fn only_day_fields_that_debian_combines_differently_are_refused() {
    let refusal = |expression| ScheduleTiming::cron(expression, "UTC").err();
    for (expression, advice) in
        [("0 3 */1 * MON", "+MON"), ("0 3 1-7 * */7", "+*/7"), ("0 0 3 */2 * 1", "+1")]
    {
        assert!(refusal(expression).is_some_and(|text| text.contains(advice)), "{expression}");
    }
    for expression in
        ["0 3 */2 * *", "0 3 ? * */2", "0 3 1 * MON", "0 3 */2 * +MON", "0 0 */2 1 * 1", "@daily"]
    {
        assert_eq!(refusal(expression), None);
    }
}

#[test]
fn a_stored_expression_with_ambiguous_days_still_runs_when_either_matches() {
    let stored = ScheduleTiming::parse("0 3 */1 * MON UTC").expect("it can be read");
    // The epoch was a Thursday.
    assert_eq!(stored.next_after(0), Some(3 * 3_600_000));
}
