//! A small shop. `shop serve` runs on every machine, and `shop order EMAIL CENTS` places an order.
//!
//! | To see how to | Read |
//! |---|---|
//! | take settings from the environment | `settings.rs` |
//! | let one instance run a loop | `start_relay` in `main.rs` |
//! | reject a former leader's writes | `begin_fenced` in `database.rs` |
//! | let one instance run a TCP server | `start_report` in `main.rs`, and `report.rs` |
//! | stop gracefully on SIGTERM | `serve` in `main.rs` |
//! | enqueue with a commit | `place_order` in `tasks.rs`, and `add_order` in `database.rs` |
//! | give handlers shared state | `Shop` and `with` in `tasks.rs` |
//! | run a task every night | `register` in `tasks.rs` |
//! | put a task's id into your log | `Shop::confirm` in `tasks.rs` |
//! | call an async client | `webhook.rs` |
//! | test the real registration | the end of `tasks.rs` |

mod database;
mod report;
mod settings;
mod tasks;
mod webhook;

use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use taskrunner::election::Elector;
use taskrunner::runner::Client;

use crate::database::Database;
use crate::settings::Settings;
use crate::tasks::Shop;
use crate::webhook::Webhook;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const RELAY_GROUP: &str = "shop-relay";

/// How long a stop waits for running tasks.
const GRACE: Duration = Duration::from_secs(20);

/// A leader whose job hangs for this long, as on a stalled disk, makes way for another instance.
const HEARTBEAT: Duration = Duration::from_secs(30);

fn main() -> ExitCode {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn,shop=info"));
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = Settings::from_environment().and_then(|settings| match &arguments[..] {
        [command] if command == "serve" => serve(&settings),
        [command, email, cents] if command == "order" => order(&settings, email, cents),
        _ => Err("usage: shop serve | shop order EMAIL CENTS".into()),
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shop: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Needs only the database, so it works while Redis is down.
fn order(settings: &Settings, email: &str, cents: &str) -> Result<()> {
    let cents = cents.parse().map_err(|_| "the price must be a whole number of cents")?;
    let client = Client::builder(&settings.redis_url, tasks::GROUP).connect()?;
    let number = tasks::place_order(&Database::open(&settings.database)?, &client, email, cents)?;
    println!("placed order {number}");
    Ok(())
}

fn serve(settings: &Settings) -> Result<()> {
    // First of all, so that an early signal is not lost.
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let webhook = settings.webhook.as_deref().map(Webhook::new).transpose()?;
    let shop = Arc::new(Shop { database: Database::open(&settings.database)?, webhook });
    let runner = tasks::register(&settings.redis_url, &shop).workers(settings.workers).start()?;
    let relay = start_relay(settings, Arc::clone(&shop), runner.client().clone())?;
    let report = start_report(settings, shop)?;

    signals.recv()?;
    log::info!("stopping");
    // The relay goes first, because it uses the runner's client.
    let relay_stopped = relay.stop();
    let report_stopped = report.stop();
    runner.stop(GRACE)?;
    Ok(relay_stopped.and(report_stopped)?)
}

/// One instance moves the tasks of committed orders to Redis.
fn start_relay(settings: &Settings, shop: Arc<Shop>, client: Client) -> Result<Elector> {
    let relay = Elector::builder(&settings.redis_url, RELAY_GROUP)
        .heartbeat(HEARTBEAT)
        .on_promote(|term| log::info!("this instance relays, with token {}", term.token()))
        .on_demote(|demotion| log::info!("this instance no longer relays: {}", demotion.reason))
        .lead(move |leadership| {
            let database = &shop.database;
            client.relay(
                &leadership,
                |limit| database.pending_tasks(limit),
                |ids| database.delete_tasks(&leadership, ids),
            )
        });
    Ok(relay.start()?)
}

/// One instance serves the sales report.
fn start_report(settings: &Settings, shop: Arc<Shop>) -> Result<Elector> {
    let address = settings.report_address.clone();
    let start = move |leadership| report::start(&address, Arc::clone(&shop), &leadership);
    let report = Elector::builder(&settings.redis_url, "shop-report").heartbeat(HEARTBEAT);
    Ok(report.service(start, drop).start()?)
}
