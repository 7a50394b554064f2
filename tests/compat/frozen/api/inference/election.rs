//! Leader work, stores and shards.

use std::cell::Cell;
use std::fs;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use taskrunner::election::{
    self, Builder, Credentials, Elector, Fence, JobControl, Leadership, LeaseStore, MemoryStore, PeriodicRun,
    RedisStore, RunLog, RunOutcome, Shards, ShardsBuilder, Tls, WorkResult,
};
use taskrunner::runner::{Client, TaskRunner};

use crate::frozen::setup::HOUR;

fn leader_work(builder: Builder) -> WorkResult {
    let elector = builder
        .lead(|_| Ok(()))
        .lead(|leadership| {
            loop {
                leadership.sleep(HOUR)?;
            }
        })
        .lead(|_| Err(Box::new(io::Error::other("failed"))))
        .lead(|_| Err("failed".into()))
        .lead(|_| panic!())
        .jitter(Default::default())
        .renew_error(Default::default())
        .start()?;
    elector.run(|leadership| {
        loop {
            leadership.check()?;
        }
    })?;
    elector.wait_for_leadership(None)?;
    elector.wait_for_leadership(Some(HOUR))?;
    elector.wait_for_leadership(HOUR)?;
    election::once_per(&MemoryStore::new(), "group", HOUR, |leadership| Ok(leadership.check()?))?;
    Ok(())
}

fn every(elector: fn() -> Builder, boxed: Box<dyn FnMut(Leadership) -> WorkResult + Send>) {
    // A job may change its state, which need not be `Sync`.
    let mut runs = Cell::new(0);
    let _: [Builder; 6] = [
        elector().every(HOUR, boxed),
        elector().every(HOUR, |_| Ok(())),
        elector().every(HOUR, |_| Err("refused".into())),
        elector().every(HOUR, |leadership| Ok(leadership.check()?)),
        elector().every(HOUR, |_| Ok(anyhow::Ok(())?)),
        elector().every(HOUR, move |_| {
            *runs.get_mut() += 1;
            Ok(())
        }),
    ];
}

fn retry_backoff(elector: fn() -> Builder, boxed: Box<dyn Fn(u32) -> Duration + Send + Sync>) {
    let _: [Builder; 4] = [
        elector().retry_backoff(boxed),
        elector().retry_backoff(|_| Default::default()),
        elector().retry_backoff(|failures| Duration::from_secs(60) * failures),
        elector().retry_backoff(|failures| Duration::from_secs(failures.pow(2).into())),
    ];
}

fn spawn(leadership: &Leadership, boxed: Box<dyn FnOnce(Leadership) -> WorkResult + Send>) {
    leadership.spawn(boxed);
    leadership.spawn(|_| Ok(()));
    leadership.spawn(|_| Err("refused".into()));
    leadership.spawn(|leadership| {
        loop {
            leadership.sleep(HOUR)?;
        }
    });
}

fn spawn_from_a_callback(elector: Builder, shards: ShardsBuilder, job: fn(Leadership) -> WorkResult) {
    let _: Builder = elector.on_promote(move |leadership| leadership.spawn(job));
    let _: ShardsBuilder = shards.on_promote(move |_, leadership| leadership.spawn(job));
}

fn io_errors(leadership: Leadership) -> io::Result<()> {
    Ok(leadership.check()?)
}

fn blocking_calls(leadership: &Leadership) -> WorkResult {
    let mut interrupts = 0;
    leadership.interruptible(|| fs::read("file"), || interrupts += 1)??;
    Ok(())
}

fn stores(text: &Rc<String>, store: MemoryStore) -> WorkResult {
    let _: &dyn LeaseStore = &store;
    election::inspect(&store, text)?;
    election::resign(&store, text)?;
    PeriodicRun::request(&store, text, HOUR)?;
    _ = Elector::builder(store, String::new());
    let store = RedisStore::open(text)?
        .with_tls(Default::default())
        .with_credentials(|| Ok(Credentials::new(None, &fs::read_to_string("password")?)))
        .with_resolver(|_, port| Ok([([127, 0, 0, 1], port).into()].into_iter().collect()));
    store.check(text)?;
    _ = Client::builder(store.clone(), "group");
    _ = TaskRunner::builder(store, "group");
    Ok(())
}

fn records_and_fences(client: redis::Client, text: &Rc<String>, leadership: Arc<Leadership>) -> WorkResult {
    _ = Elector::builder(text.as_str(), "group");
    _ = Client::builder(&client, "group");
    _ = TaskRunner::builder(client.get_connection_info(), "group");
    let store = MemoryStore::new();
    election::group_status(&store, text)?;
    election::history(&store, text)?;
    election::inspect_shards(&store, text)?;
    let log = RunLog::open(&store, text)?;
    log.finish(&log.start(&leadership, None)?, RunOutcome::Failed, text)?;
    log.set_due(&leadership, None, None)?;
    election::join_metrics([text.as_str()]);
    let pages = vec![String::new()];
    election::join_metrics(&pages);
    election::join_metrics(pages);

    let (fence, mut connection) = (Fence::by_lease(&leadership), client.get_connection()?);
    fence.exec(&mut connection, &[], &redis::pipe())?;
    let (_,): (u64,) = fence.query(&mut connection, &["key"], redis::pipe().incr("key", 1))?;
    Ok(())
}

fn urls_and_clients_as_stores(client: redis::Client, url: String, text: &Rc<String>) -> WorkResult {
    election::control_job(url.as_str(), text, JobControl::Pause)?;
    election::group_status(&url, text)?;
    election::inspect_shards(&client, text)?;
    election::groups(client.get_connection_info())?;
    election::once_per(url.as_str(), text, HOUR, |_| Ok(()))?;
    election::once_per(&url, text, HOUR, |leadership| Ok(leadership.check()?))?;
    election::once_per(&client, text, HOUR, |_| Err("text".into()))?;
    election::once_per(client.get_connection_info(), text, HOUR, |_| Ok(()))?;
    Ok(())
}

fn shared_stores(client: Arc<redis::Client>, store: MemoryStore) -> WorkResult {
    _ = Elector::builder(&store, "group");
    _ = Elector::builder(&client, "group");
    _ = Shards::builder(&client, "group", ["first"]);
    election::inspect_shards(&client, "group")?;
    _ = Client::builder(&client, "group");
    _ = TaskRunner::builder(client, "group");
    Ok(())
}

fn tls_files(path: &Path) -> WorkResult {
    Tls::default().with_ca_file("ca.pem")?.with_client_certificate_files(path, "key.pem")?;
    Ok(())
}

fn shards_builder(store: MemoryStore, text: &Rc<String>) -> WorkResult {
    _ = Shards::builder(store.clone(), "group", (0..9).map(|number| number.to_string()));
    let shards = Shards::builder(store, "group", ["first", "second"])
        .lead(|_, _| Ok(()))
        .lead(|name, _| Err(name.into()))
        .lead(|_, leadership| {
            loop {
                leadership.sleep(HOUR)?;
            }
        })
        .on_error(|name, error| _ = (name.unwrap_or("all").len(), error.kind()))
        .renew_error(Default::default())
        .max_per_instance("1".parse()?)
        .start()?;
    shards.add(text)?;
    shards.remove(text)?;
    _ = shards.leadership(text);
    Ok(())
}

fn shards(shards: Shards, text: &Rc<String>) -> WorkResult {
    shards.wait_until_ready(None)?;
    shards.wait_until_ready(HOUR)?;
    shards.set_names(["first", "second"])?;
    shards.set_names(shards.names().iter())?;
    shards.set_names((0..9).map(|number| number.to_string()))?;
    _ = shards.holder(text);
    Ok(())
}
