//! The shop's tables and queries. Each write of a task is safe to repeat, since a task can run twice.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rusqlite::{Connection, OptionalExtension, Transaction, TransactionBehavior, named_params};
use taskrunner::election::Leadership;

use crate::{RELAY_GROUP, Result};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS orders (
        number INTEGER PRIMARY KEY, email TEXT NOT NULL, cents INTEGER NOT NULL,
        day TEXT NOT NULL DEFAULT (date('now')), is_confirmed INTEGER NOT NULL DEFAULT 0);
    CREATE TABLE IF NOT EXISTS sales (day TEXT PRIMARY KEY, cents INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS fences (name TEXT PRIMARY KEY, token INTEGER NOT NULL);
    -- AUTOINCREMENT never reuses an id, so a relay that was paused cannot delete a new row.
    CREATE TABLE IF NOT EXISTS pending_tasks (id INTEGER PRIMARY KEY AUTOINCREMENT, task TEXT NOT NULL);";

const RAISE_FENCE: &str = "
    INSERT INTO fences (name, token) VALUES (:name, :token)
    ON CONFLICT (name) DO UPDATE SET token = max(token, excluded.token)
    RETURNING token";

/// All threads share one connection. With a database server, this would be a pool.
pub struct Database(Mutex<Connection>);

impl Database {
    pub fn open(path: &str) -> Result<Self> {
        let connection = Connection::open(path)?;
        connection.busy_timeout(Duration::from_secs(5))?;
        connection.execute_batch(SCHEMA)?;
        Ok(Self(Mutex::new(connection)))
    }

    /// Stores an order and its task, or neither. `task` gets the order's number.
    pub fn add_order(
        &self,
        email: &str,
        cents: u32,
        task: impl FnOnce(i64) -> Result<String>,
    ) -> Result<i64> {
        let mut connection = self.lock();
        let transaction = connection.transaction()?;
        transaction.execute("INSERT INTO orders (email, cents) VALUES (?, ?)", (email, cents))?;
        let number = transaction.last_insert_rowid();
        transaction.execute("INSERT INTO pending_tasks (task) VALUES (?)", [task(number)?])?;
        transaction.commit()?;
        Ok(number)
    }

    pub fn pending_tasks(&self, limit: usize) -> Result<Vec<(i64, String)>> {
        let connection = self.lock();
        let mut query =
            connection.prepare_cached("SELECT id, task FROM pending_tasks ORDER BY id LIMIT ?")?;
        let rows = query.query_map([i64::try_from(limit)?], |row| row.try_into())?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }

    pub fn delete_tasks(&self, leadership: &Leadership, ids: &[i64]) -> Result<()> {
        let mut connection = self.lock();
        let transaction = begin_fenced(&mut connection, RELAY_GROUP, leadership)?;
        for id in ids {
            transaction.execute("DELETE FROM pending_tasks WHERE id = ?", [id])?;
        }
        Ok(transaction.commit()?)
    }

    /// Returns the customer's address, or `None` if there is no such order.
    pub fn confirm(&self, number: i64) -> Result<Option<String>> {
        let sql = "UPDATE orders SET is_confirmed = 1 WHERE number = ? RETURNING email";
        Ok(self.lock().query_row(sql, [number], |row| row.get(0)).optional()?)
    }

    /// Adds up the confirmed orders of each day, and returns the total in cents.
    pub fn add_up_sales(&self) -> Result<i64> {
        self.lock().execute(
            "REPLACE INTO sales SELECT day, sum(cents) FROM orders WHERE is_confirmed GROUP BY day",
            [],
        )?;
        self.total_sales()
    }

    /// In cents, as of the last time that they were added up.
    pub fn total_sales(&self) -> Result<i64> {
        Ok(self.lock().query_row("SELECT coalesce(sum(cents), 0) FROM sales", [], |row| row.get(0))?)
    }

    /// A panic rolls its transaction back, so the connection stays usable.
    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Begins a leader's transaction, unless a term with a larger token has written.
fn begin_fenced<'a>(
    connection: &'a mut Connection,
    group: &str,
    leadership: &Leadership,
) -> Result<Transaction<'a>> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let token = i64::try_from(leadership.token())?;
    let parameters = named_params! { ":name": group, ":token": token };
    let highest: i64 = transaction.query_row(RAISE_FENCE, parameters, |row| row.get(0))?;
    leadership.check_token(u64::try_from(highest)?)?;
    Ok(transaction)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_relay_cannot_delete_a_row_that_its_successor_has_not_touched() -> Result<()> {
        let database = Database::open(":memory:")?;
        for task in ["first", "second"] {
            database.add_order("ada@example.com", 1250, |_| Ok(task.to_owned()))?;
        }

        database.delete_tasks(&Leadership::for_test(8), &[1])?;
        assert!(database.delete_tasks(&Leadership::for_test(7), &[2]).is_err());
        assert_eq!(database.pending_tasks(10)?, [(2, "second".to_owned())]);
        Ok(())
    }
}
