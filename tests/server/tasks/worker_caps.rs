//! A queue with a cap on its workers leaves the others free.

use std::sync::atomic::{AtomicU32, Ordering};

use crossbeam_channel::bounded;
use taskrunner::runner::Task;

use super::*;

#[test]
fn an_urgent_task_starts_while_slow_ones_wait_for_their_cap() {
    on_server_and_cluster(|_, url| {
        let (client, slow) = (client_at(url), Task::<u32>::new("slow").queue("slow"));
        let ((began, starts), (let_go, held), (note, ran)) = (unbounded(), bounded::<()>(0), noting::<u32>());
        assert!(slow.dispatch_many(&client, 0..10).iter().all(Result::is_ok));
        let builder = runner_at(url).workers(4).add_queue(Queue::named("slow").max_workers(2));
        let work = move |_: &Context, number| began.send(number).map(|()| _ = held.recv_timeout(CAP));
        let _runner = builder.task(&slow, work).task("urgent", note).start()?;
        starts.recv_timeout(CAP).and(starts.recv_timeout(CAP))?;
        Task::<u32>::new("urgent").dispatch(&client, &1)?;
        ran.recv_timeout(CAP)?;
        // The others are left to other instances.
        let stats = client.for_queue("slow")?.stats()?;
        assert_eq!((stats.running, stats.waiting, starts.len()), (2, 8, 0));
        drop(let_go);
        (0..8).try_for_each(|_| starts.recv_timeout(CAP).map(drop))?;
        Ok(())
    });
}

#[test]
fn the_cap_holds_with_several_fetchers_and_for_reclaimed_tasks() -> TaskResult {
    let (fixture, running, most) =
        (QueueFixture::new("caps"), AtomicU32::new(0), Arc::new(AtomicU32::new(0)));
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0", "MKSTREAM"]);
    fixture.fill(100);
    abandon_all_entries(&fixture);
    fixture.fill(200);
    let seen = Arc::clone(&most);
    let work = move |context: &Context, _: u32| {
        seen.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        context.sleep(Duration::from_millis(1)).map(|()| _ = running.fetch_sub(1, Ordering::SeqCst))
    };
    let queue = fixture.queue().reclaim_delay(RECLAIM).max_workers(3);
    let _runner = fixture.builder().queue(queue).workers(12).fetchers(4).task("note", work).start()?;
    fixture.wait_until_empty();
    assert!(most.load(Ordering::SeqCst) <= 3, "{most:?}");
    let error = fixture.builder().queue(fixture.queue().max_workers(0)).start().expect_err("refused");
    assert!(error.to_string().contains("max_workers 0"), "{error}");
    Ok(())
}
