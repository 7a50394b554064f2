//! The recipes for Postgres.

use std::thread;
use std::time::Duration;

use postgres::Config;
use recipes::listen::listen;
use recipes::query::send_reports;
use servers::{CAP, rounds};
use taskrunner::crossbeam_channel::{Receiver, unbounded};
use taskrunner::election::Elector;

use crate::database::Database;
use crate::{start, stop_cleanly};

/// A report is its own number. Those from `slow.first` on outlast the grace period.
/// The checkpoint takes 20 ms, so that a late cancellation would find it running.
const REPORTS: &str = "
    CREATE TABLE checkpoint AS SELECT 0::bigint AS next;
    CREATE TABLE slow (first bigint);
    CREATE FUNCTION build_report(number bigint) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
        IF number >= (SELECT first FROM slow) THEN PERFORM pg_sleep(100); END IF;
        RETURN number;
    END $$;
    CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_sleep(0.02);
        RETURN NEW;
    END $$;
    CREATE TRIGGER delay BEFORE UPDATE ON checkpoint FOR EACH ROW EXECUTE FUNCTION delay();";

/// Every second stop finds the job blocked. The others find it in quick queries, which may end before their
/// cancellation arrives.
#[test]
fn no_graceful_stop_cancels_the_checkpoint() {
    let mut database = Database::start();
    database.run(REPORTS);
    let stops = rounds(200, 20);
    let mut checkpoint = 0_i64;
    for stop in 0..stops {
        let blocks = stop % 2 == 0;
        database.run("DELETE FROM slow");
        if blocks {
            database.run(&format!("INSERT INTO slow VALUES ({checkpoint} + 1)"));
        }

        let config = database.config();
        let (send, sent) = unbounded();
        let elector =
            start(move |leadership| send_reports(&config, &leadership, |report| _ = send.send(report)));
        assert_eq!(sent.recv_timeout(CAP), Ok(checkpoint.to_string()), "it resumes at the checkpoint");
        if blocks {
            database.wait_for_session("wait_event = 'PgSleep'");
        }
        stop_cleanly(&elector);

        checkpoint += 1 + i64::try_from(sent.len()).expect("a count");
        let saved = database.admin.query_one("SELECT next FROM checkpoint", &[]).expect("a row");
        assert_eq!(saved.get::<_, i64>(0), checkpoint, "after stop {stop}");
    }

    let cancelled = database.log().matches("canceling statement due to user request").count();
    assert!(cancelled >= stops / 2, "only {cancelled} queries were cancelled");
}

fn start_listener(database: &mut Database, config: Config) -> (Elector, Receiver<String>) {
    let (handle, handled) = unbounded();
    let elector =
        start(move |leadership| listen(&config, &leadership, |order| _ = handle.send(order.to_owned())));
    database.wait_for_session("query = 'LISTEN orders' AND state = 'idle'");
    (elector, handled)
}

#[test]
fn the_listener_gets_its_notifications_and_stops_while_it_is_idle() {
    let mut database = Database::start();
    let config = database.config();
    let (elector, handled) = start_listener(&mut database, config);
    for order in ["a book", "a pen"] {
        database.run(&format!("NOTIFY orders, '{order}'"));
        assert_eq!(handled.recv_timeout(CAP).as_deref(), Ok(order));
        // Longer than the recipe's timeout, which must not end the job.
        thread::sleep(Duration::from_millis(250));
    }
    stop_cleanly(&elector);
}

#[test]
fn the_listener_fails_when_its_connection_is_closed() {
    let mut database = Database::start();
    let (proxy, config) = database.proxy();
    let (elector, handled) = start_listener(&mut database, config);
    // Otherwise `LISTEN` itself could fail.
    database.run("NOTIFY orders");
    handled.recv_timeout(CAP).expect("the job is in its loop");

    let errors = elector.on_error();
    proxy.close_all();
    let error = errors.recv_timeout(CAP).expect("the job fails").to_string();
    assert!(error.contains("connection closed") || error.contains("error communicating"), "{error}");
}
