//! Coalescing, idempotency keys and expiry beside instances that declare none of them, and after a rollback to those.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use harness::{CAP, Server};
use taskrunner::runner::{Client, Error, Task, TaskResult};

use super::fleet::MixedGroup;
use super::instance::Payload;
use super::ledger::Build;
use super::{GROUP, create_users};

const STREAM: &str = "shop:queue";
const HOUR: Duration = Duration::from_secs(3600);
const QUIET: Duration = Duration::from_millis(200);
const KEYS: u32 = 8;

/// Dispatches these versions of each key, as a task that the instances run. The last two keys share another limit.
fn change(client: &Client, keys: Range<u32>, versions: Range<u64>) -> Result<(), Error> {
    for (key, version) in versions.flat_map(|version| keys.clone().map(move |key| (key, version))) {
        let task = Task::new("plain").coalesce_by(|(key, _): &Payload| key.to_string());
        let task = match key {
            0..4 => task,
            4..6 => task.debounce(QUIET, HOUR),
            _ => task.concurrency(1),
        };
        let mut dispatch = task.prepare(client);
        if key % 2 == 1 {
            dispatch = dispatch
                .idempotency_key(format!("{key}-{version}"), HOUR)
                .expires_at(SystemTime::now() + HOUR);
        }
        dispatch.send(&(key, Duration::from_nanos(version)))?;
    }
    Ok(())
}

#[track_caller]
fn wait_for_version(fleet: &mut MixedGroup, keys: Range<u32>, version: u64) {
    fleet.wait(|ledger| {
        let has_run = |key: &u32| ledger.is_finished(&("plain".into(), format!("{key}-{version}")));
        keys.clone().find(|key| !has_run(key)).map_or(Ok(()), |key| Err(("has not run", key, version)))
    });
}

#[test]
fn the_release_runs_the_last_payload_of_each_key() -> TaskResult {
    let server = Server::start();
    create_users(&server, "");
    let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect()?;
    // A leader's scripts fail for a queue whose consumer group does not exist yet.
    for stream in [STREAM, "shop:other"] {
        server.command(&["XGROUP", "CREATE", stream, GROUP, "0", "MKSTREAM"]);
    }

    // An instance has crashed while it ran the first two keys, so their next tasks are held back.
    change(&client, 0..2, 0..1)?;
    let read = server.command(&["XREADGROUP", "GROUP", GROUP, "crashed", "STREAMS", STREAM, ">"]);
    change(&client, 0..KEYS, 1..4)?;
    for entry in read.list()[0].list()[1].list() {
        server.command(&["XCLAIM", STREAM, GROUP, "crashed", "0", entry.list()[0].text(), "IDLE", "3600000"]);
    }
    // Keys 2, 3 and 6 were replaced in the stream, 4 and 5 have a quiet time, and 7 waits for the limit of 6.
    let stats = client.stats()?;
    assert_eq!((stats.waiting, stats.limited), (3, 5));
    let plain = || Task::<Payload>::new("plain").prepare(&client).expires_at(SystemTime::now() + HOUR);
    plain().idempotency_key("now", HOUR).send(&(KEYS, Duration::from_nanos(3)))?;
    plain().idempotency_key("later", HOUR).delay(QUIET).send(&(KEYS + 1, Duration::from_nanos(3)))?;

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    wait_for_version(&mut fleet, 0..KEYS + 2, 3);

    // Both builds change the same records, and then the release is alone again.
    fleet.add(Build::Current);
    change(&client, 0..KEYS, 4..20)?;
    fleet.add(Build::Released);
    change(&client, 0..KEYS, 20..30)?;
    (0..2).for_each(|_| fleet.stop_oldest());
    wait_for_version(&mut fleet, 0..KEYS, 29);
    fleet.stop_oldest();

    assert_no_script_has_failed(&server);
    Ok(())
}

fn assert_no_script_has_failed(server: &Server) {
    // The release retries some failures silently. Only a script that has yet to be loaded may fail.
    let info = server.command(&["INFO", "all"]);
    let sum = |prefix: &str| -> u64 {
        let lines = info.text().lines().filter(|line| line.starts_with(prefix));
        lines.filter_map(|line| line.rsplit_once('=')?.1.parse::<u64>().ok()).sum()
    };
    let failed =
        info.text().lines().filter(|line| line.contains("stat_") && !line.ends_with("failed_calls=0"));
    assert_eq!(
        sum("cmdstat_eval"),
        sum("errorstat_NOSCRIPT"),
        "a script has failed: {:#?}",
        Vec::from_iter(failed)
    );
}
