//! What each kind of server proves about its past.

use super::*;

const HEALTHY: &str = "# Server\r\nrun_id:0123456789abcdef0123\r\nuptime_in_seconds:101\r\n\
    maxmemory_policy:allkeys-lru\r\nevicted_keys:0\r\nmaster_replid:fedcba\r\n\
    master_replid2:00000000000000000000\r\n# Commandstats\r\ncmdstat_info:calls=1,usec=9\r\n";
const FLUSH: &str = "cmdstat_flushdb:calls=1,usec=7\r\n";

fn second(number: u64) -> Instant {
    Instant::from_millis(number * 1000)
}

fn ages(id: u64, keys: u64) -> Ages {
    Ages { id: Duration::from_secs(id), keys: Duration::from_secs(keys) }
}

fn sight(text: &str, earlier: Option<&Sighting>, at: u64) -> Sighting {
    Sighting::new(ServerFacts::read(&Info::parse(text)), earlier, second(at))
}

fn without(field: &str) -> String {
    HEALTHY.replace(field, "other")
}

#[test]
fn the_uptime_counts_only_for_what_the_server_rules_out() {
    let evicted = HEALTHY.replace("evicted_keys:0", "evicted_keys:5");
    for (case, text, expected) in [
        ("nothing has happened", HEALTHY.to_owned(), ages(100, 100)),
        ("a flush", format!("{HEALTHY}{FLUSH}"), ages(100, 0)),
        ("swapped databases", format!("{HEALTHY}cmdstat_swapdb:calls=1\r\n"), ages(100, 0)),
        ("an eviction", evicted.clone(), ages(100, 0)),
        ("an eviction by an unfamiliar policy", evicted.replace("allkeys-lru", "eviction"), ages(100, 0)),
        ("an eviction of expiring keys", evicted.replace("allkeys", "volatile"), ages(100, 100)),
        ("a promotion", HEALTHY.replace("replid2:0", "replid2:a"), ages(0, 0)),
        ("a failback", format!("{HEALTHY}cmdstat_slaveof:calls=1\r\n"), ages(0, 0)),
        ("no count of evictions", without("evicted_keys"), ages(100, 0)),
        ("no former primary", without("master_replid2"), ages(0, 0)),
        ("no commands", without("cmdstat_"), ages(0, 0)),
        ("no uptime", without("uptime"), ages(0, 0)),
        ("nothing", String::new(), ages(0, 0)),
    ] {
        let sighting = sight(&text, None, 0);
        assert_eq!(sighting.ages_at(second(0)), expected, "{case}");
        assert_eq!(sighting.is_dated, expected == ages(100, 100), "{case}");
    }
}

#[test]
fn the_id_has_its_stored_form() {
    let id = |text: &str| ServerFacts::read(&Info::parse(text)).id.map(|id| id.0.to_string());
    let promoted = format!("{HEALTHY}cmdstat_slaveof:calls=1,usec=2\r\ncmdstat_replicaof:calls=2,usec=2\r\n");
    assert_eq!(id(&promoted).as_deref(), Some("0123456789abcdef:0000000000000000:3"));
    assert_eq!(id("master_replid:fedcba").as_deref(), Some("fedcba::0"));
    assert_eq!(id("role:master"), None);
}

#[test]
fn a_change_is_dated_by_its_first_sighting() {
    let promoted = HEALTHY.replace("replid2:0", "replid2:a");
    let flushed = format!("{promoted}{FLUSH}");
    let mut last = sight(HEALTHY, None, 0);
    for (at, text, change, expected) in [
        (10, &*promoted, ServerChange::NewId, ages(0, 0)),
        (20, &promoted, ServerChange::None, ages(10, 10)),
        (30, &flushed, ServerChange::LostKeys, ages(20, 0)),
        (40, &flushed, ServerChange::None, ages(30, 10)),
        (50, &flushed.replace("usec=7", "usec=8"), ServerChange::LostKeys, ages(40, 0)),
        (60, "", ServerChange::NewId, ages(0, 0)),
        (70, "", ServerChange::None, ages(0, 0)),
    ] {
        let next = sight(text, Some(&last), at);
        assert_eq!(next.change_since(&last.claim(ClaimedAges::Always, second(0))), change, "second {at}");
        assert_eq!(next.ages_at(second(at)), expected, "second {at}");
        last = next;
    }
}

#[test]
fn counters_that_were_reset_do_not_bring_the_uptime_back() {
    let flushed = sight(&format!("{HEALTHY}{FLUSH}"), None, 0);
    let reset = sight(HEALTHY, Some(&flushed), 1);
    assert_eq!(sight(HEALTHY, Some(&reset), 3).ages_at(second(3)), ages(103, 2));
}

#[test]
fn the_shared_record_dates_what_others_have_seen_and_what_the_server_hides() {
    let record = |created| SharedRecord { ages: ages(30, 20), created, exists_for: Duration::from_secs(50) };
    for (case, text, keys) in [
        ("a flush", format!("{HEALTHY}{FLUSH}"), 20),
        ("hidden evictions", without("evicted_keys"), 50),
        ("hidden promotions", without("cmdstat_"), 30),
        ("nothing", String::new(), 50),
    ] {
        let dated = sight(&text, None, 0).with_record(Some(record(1)), second(0));
        assert_eq!(dated.ages_at(second(0)).keys, Duration::from_secs(keys), "{case}");
    }

    let hidden = |record| sight("", None, 0).with_record(record, second(0));
    assert_eq!(hidden(None).ages_at(second(9)).keys, Duration::ZERO, "there is no evidence");
    assert_eq!(
        hidden(Some(record(2))).change_since(&hidden(Some(record(1))).claim(ClaimedAges::Always, second(0))),
        ServerChange::LostKeys
    );
}
