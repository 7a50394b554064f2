//! The sample system's queues. Some mail bounces, images arrive faster than they are resized, and exports are paused.

use std::error::Error;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use rand::{random_bool, random_range};
use serde::{Deserialize, Serialize};

use crate::election::RedisStore;
use crate::runner::{self, Client, Context, Queue, Retry, Task, TaskRunner};
use crate::schedule::Schedule;

pub(super) const GROUP: &str = "shop";
/// How often to call [`Shop::tick`].
pub(super) const TICK: Duration = Duration::from_millis(100);
/// How many images are waiting at the start.
pub(super) const IMAGE_BACKLOG: u64 = 600;
const IMAGES_PER_MINUTE: f64 = 80.0;
const HOUR: Duration = Duration::from_secs(3600);

pub(super) struct Shop {
    client: Client,
    _runners: Vec<TaskRunner>,
}

#[derive(Deserialize, Serialize)]
struct ShopOrder {
    number: u32,
    email: String,
    cents: u32,
}

impl ShopOrder {
    fn new(number: u32) -> Self {
        Self { number, email: format!("customer{number}@example.com"), cents: random_range(500..20_000) }
    }
}

impl Shop {
    pub(super) fn open(store: &RedisStore) -> Result<Self, Box<dyn Error>> {
        let client = Client::builder(store.clone(), GROUP).connect()?;
        add_backlog(&client)?;
        let runner = |host: &'static str| {
            TaskRunner::builder(store.clone(), GROUP).host(host).election(move |election| election.name(host))
        };
        let app = |host| {
            let sync_stock = Task::<()>::new("sync_stock");
            runner(host)
                .workers(6)
                .add_queue("mail")
                .add_queue("exports")
                .task(charge(), charge_card)
                .task(receipt(), send_receipt)
                .task(export(), |context: &Context, _| work(context, 1000..3000))
                .task(&sync_stock, |context: &Context, ()| {
                    (0..20).try_for_each(|done| {
                        context.report_progress(done, 20).and_then(|()| work(context, 800..1200))
                    })
                })
                .task(report(), |context: &Context, _| work(context, 200..400))
                .periodic(&sync_stock, &(), Schedule::every(Duration::from_secs(30)))
                .periodic(export(), &"all", Schedule::cron("0 3 * * *", "UTC"))
                .start()
        };
        let media = runner("media-1")
            .queue(Queue::named("images"))
            .workers(1)
            .task(resize(), |context: &Context, _| work(context, 1500..2500));
        Ok(Self { client, _runners: vec![app("app-1")?, app("app-2")?, media.start()?] })
    }

    /// Dispatches the tasks that arrive during one [`TICK`].
    pub(super) fn tick(&self) -> Result<(), Box<dyn Error>> {
        let arrives = |per_minute: f64| random_bool(per_minute * TICK.as_secs_f64() / 60.0);
        if arrives(orders_per_minute(UNIX_EPOCH.elapsed()?.as_secs() / 60)) {
            let request = format!("{:016x}", rand::random::<u64>());
            charge()
                .prepare(&self.client)
                .header("request-id", request)
                .send(&ShopOrder::new(random_range(10_000..99_999)))?;
        }
        if arrives(IMAGES_PER_MINUTE) {
            resize().dispatch(&self.client, &image())?;
        }
        Ok(())
    }
}

/// The rate in this Unix minute: a daily wave with a smaller one on top.
pub(super) fn orders_per_minute(minute: u64) -> f64 {
    let wave = |period: f64| (minute as f64 / period * std::f64::consts::TAU).sin();
    280.0 + 110.0 * wave(1440.0) + 30.0 * wave(47.0)
}

fn add_backlog(client: &Client) -> Result<(), runner::Error> {
    client.inspector().pause("exports")?;
    let mut exports = client.batch(report(), "finance@example.com")?;
    for region in ["de", "fr", "uk", "us"] {
        exports.add(export(), region)?;
    }
    exports.seal()?;
    for number in (1000..3000).filter(|number| number % 70 == 0 || number % 230 == 1) {
        receipt().prepare(client).header("locale", "en").send(&ShopOrder::new(number))?;
    }
    for hours in 1..=12 {
        charge().dispatch_after(client, &ShopOrder::new(5000 + hours), hours * HOUR)?;
    }
    resize()
        .prepare(client)
        .send_many((0..IMAGE_BACKLOG).map(|_| image()))
        .into_iter()
        .try_for_each(|sent| sent.map(drop))
}

fn charge() -> Task<ShopOrder> {
    Task::new("charge_card").concurrency_by(1, |order: &ShopOrder| order.email.clone())
}

fn receipt() -> Task<ShopOrder> {
    Task::new("send_receipt").queue("mail").rate_limit(10, Duration::from_secs(1))
}

fn resize() -> Task<String> {
    Task::new("resize_image").queue("images")
}

fn export() -> Task<String> {
    Task::new("export_orders").queue("exports").concurrency(1)
}

fn report() -> Task<String> {
    Task::new("send_report").queue("mail")
}

fn image() -> String {
    format!("uploads/{:08x}.jpg", rand::random::<u32>())
}

fn charge_card(context: &Context, order: ShopOrder) -> Result<(), Box<dyn Error + Send + Sync>> {
    work(context, 200..900)?;
    if random_bool(0.03) {
        return Err(Retry::after(Duration::from_secs(45), "the payment gateway answered HTTP 503").into());
    }
    context.then(receipt(), &order)?;
    Ok(())
}

fn send_receipt(
    context: &Context,
    ShopOrder { number, email, .. }: ShopOrder,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    work(context, 50..300)?;
    let error = match (number % 70, number % 230) {
        (0, _) => format!("the mail server rejected {email}: mailbox unavailable"),
        (_, 1) => format!("cannot render receipt.html: order {number} has no billing address"),
        _ => return Ok(()),
    };
    Err(Retry::never(error).into())
}

fn work(context: &Context, millis: Range<u64>) -> Result<(), runner::Error> {
    context.sleep(Duration::from_millis(random_range(millis)))
}
