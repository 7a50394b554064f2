//! The shop's tasks: their definitions, their handlers, and the one place that registers them.

use std::sync::Arc;

use taskrunner::runner::{Builder, Client, Context, Queue, Retry, Schedule, Task, TaskRunner};

use crate::Result;
use crate::database::Database;
use crate::webhook::Webhook;

pub const GROUP: &str = "shop";

/// What all handlers share.
pub struct Shop {
    pub database: Database,
    pub webhook: Option<Webhook>,
}

fn confirm() -> Task<i64> {
    Task::new("confirm").queue("orders").retries(5)
}

fn announce() -> Task<i64> {
    Task::new("announce")
}

fn add_up() -> Task<()> {
    Task::new("add-up")
}

/// The program and its tests both start from this.
pub fn register(redis_url: &str, shop: &Arc<Shop>) -> Builder {
    TaskRunner::builder(redis_url, GROUP)
        .add_queue(Queue::named("orders").weight(3))
        .task(confirm(), with(shop, Shop::confirm))
        .task(announce(), with(shop, Shop::announce))
        .task(add_up(), with(shop, Shop::add_up))
        .periodic(add_up(), &(), Schedule::cron("0 3 * * *", "Europe/Berlin"))
}

/// Makes a handler of a method.
fn with<P>(
    shop: &Arc<Shop>,
    method: fn(&Shop, &Context, P) -> Result<()>,
) -> impl Fn(&Context, P) -> Result<()> + use<P> {
    let shop = Arc::clone(shop);
    move |context, payload| method(&shop, context, payload)
}

pub fn place_order(database: &Database, client: &Client, email: &str, cents: u32) -> Result<i64> {
    database.add_order(email, cents, |number| Ok(confirm().prepare(client).to_text(&number)?))
}

impl Shop {
    fn confirm(&self, context: &Context, order: i64) -> Result<()> {
        let email = self.database.confirm(order)?.ok_or_else(|| Retry::never("there is no such order"))?;
        // `taskrunner queue show` takes this id.
        log::info!("task {}: confirmed order {order} for {email:?}", context.id());
        // A task of its own, so that a webhook that is down repeats nothing else.
        context.then(announce(), &order)?;
        Ok(())
    }

    fn announce(&self, context: &Context, order: i64) -> Result<()> {
        if let Some(webhook) = &self.webhook {
            webhook.announce(order)?;
            log::info!("task {}: announced order {order}", context.id());
        }
        Ok(())
    }

    fn add_up(&self, context: &Context, (): ()) -> Result<()> {
        log::info!("task {}: sales are {} cents", context.id(), self.database.add_up_sales()?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use taskrunner::runner::TestClient;

    use super::*;

    /// Needs no server and no file.
    fn open() -> Result<(Arc<Shop>, TestClient)> {
        let shop = Arc::new(Shop { database: Database::open(":memory:")?, webhook: None });
        let client = register("redis://unused", &shop).for_test()?;
        Ok((shop, client))
    }

    #[test]
    fn an_order_is_confirmed_and_announced_once_although_it_is_relayed_twice() -> Result<()> {
        let (shop, client) = open()?;
        let number = place_order(&shop.database, &client, "ada@example.com", 1250)?;
        assert_eq!(shop.database.add_up_sales()?, 0);

        let (_, text) = &shop.database.pending_tasks(10)?[0];
        client.send_text(text)?;
        client.send_text(text)?;
        assert_eq!(client.run_all()?, 2);
        assert_eq!(client.dispatched(announce()), [number]);
        assert_eq!(shop.database.add_up_sales()?, 1250);
        Ok(())
    }

    #[test]
    fn an_order_whose_task_cannot_be_stored_is_rolled_back() -> Result<()> {
        let (shop, _) = open()?;
        assert!(shop.database.add_order("ada@example.com", 1250, |_| Err("no task".into())).is_err());
        assert_eq!(shop.database.confirm(1)?, None);
        Ok(())
    }

    #[test]
    fn a_missing_order_is_neither_retried_nor_announced() -> Result<()> {
        let (_, client) = open()?;
        confirm().dispatch(&client, &7)?;
        assert!(client.run_all().is_err());
        assert_eq!(client.run_all()?, 0);
        assert!(client.dispatched(announce()).is_empty());
        Ok(())
    }
}
