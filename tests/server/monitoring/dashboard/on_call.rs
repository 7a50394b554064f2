//! What somebody on call needs from the pages, and what must stay out of them.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use harness::dashboard::{Answer, Dashboard};
use harness::{CAP, Server, eventually};
use taskrunner::runner::{Client, Context, Queue, Retention, Schedule, Task, TaskResult, TaskRunner};

const QUEUE: &str = "group=shop&queue=queue";
const HOUR: Duration = Duration::from_secs(3600);

/// A task in every state, with `SECRET` wherever a user's data goes. Returns the id of a task that has a result.
fn fill(server: &Server) -> (TaskRunner, String) {
    let hold = Task::<String>::new("hold").concurrency_by(1, String::clone);
    let echo = Task::<String>::new("echo").returning::<String>(HOUR);
    let fail = |_: &Context, _: String| Err("no route");
    let runner = TaskRunner::builder(server.url(), "shop")
        .host("web-7")
        .declare("typo")
        .interrupt_after(Duration::from_millis(1))
        .task(&hold, |context: &Context, secret: String| {
            context.save_checkpoint(&secret).and_then(|()| context.sleep(HOUR))
        })
        .task_with_result(&echo, |_: &Context, secret: String| Ok::<_, String>(secret))
        .task(Task::new("sync").backoff(|_| HOUR), fail)
        .task(Task::new("mail").retries(0), fail)
        .task("number", |_: &Context, _: u32| Ok::<_, String>(()))
        .periodic("mail", "SECRET", Schedule::every(1000 * HOUR).name("rarely"))
        .start()
        .expect("it starts");
    let client = runner.client();
    let send = |task| client.prepare(task).header("trace", "SECRET");
    for task in ["hold", "hold", "sync", "mail", "typo", "number"] {
        send(task).send("SECRET").expect("it is sent");
    }
    send("mail")
        .delay(HOUR)
        .send("SECRET")
        .and(send("mail").queue("bulk").send("SECRET"))
        .expect("they are sent");
    server.command(&["XADD", "shop:queue", "*", "payload", r#"{"task_name":"mail","unique":"SECRET"}"#]);
    let ended = echo.dispatch(client, "SECRET").expect("an id");
    eventually(CAP, || {
        let stats = client.stats().expect("stats");
        let counts = [stats.running, stats.limited, stats.failing, stats.unhandled, stats.dead_letters];
        (counts == [1, 1, 2, 1, 2]
            && stats.leader.is_some()
            && client.schedules().is_ok_and(|it| it.len() == 1))
        .then_some(())
        .ok_or(counts)
    });
    (runner, ended)
}

/// Every page that can be reached from these, with its path.
fn crawl(dashboard: &Dashboard, starts: &[String]) -> Vec<(String, Answer)> {
    let (mut paths, mut seen, mut pages) = (starts.to_vec(), BTreeSet::new(), Vec::new());
    while let Some(path) = paths.pop() {
        let page = dashboard.visit(&path);
        let links = page
            .text
            .split("href=\".")
            .skip(1)
            .filter_map(|rest| Some(rest.split_once('"')?.0.replace("&#38;", "&")));
        paths.extend(links.filter(|link| {
            !link.contains("search=") && !link.contains("back=") && seen.insert(link.clone())
        }));
        pages.push((path, page));
    }
    pages
}

#[test]
#[ignore = "slow"]
fn hidden_payloads_are_on_no_page_and_in_no_search() {
    let server = Server::start();
    let (_runner, ended) = fill(&server);
    let starts = ["/".to_owned(), format!("/search?q={ended}"), "/search?q=mail".to_owned()];
    let [open, hiding] = [(&[][..], "8"), (&["--hide-payloads"], "0")].map(|(flag, matches)| {
        let dashboard = Dashboard::start(&server.url(), None, &[&["--allow-changes"], flag].concat());
        // A search can meet a task twice, or miss it, while it moves to its next retry.
        eventually(CAP, || {
            let page = dashboard.shows("/search?q=secret", &["Found "]);
            let found = page.between("Found ", ' ').to_owned();
            if found == matches { Ok(()) } else { Err(found) }
        });

        let pages = crawl(&dashboard, &starts);
        assert!(pages.len() > 30 && pages.iter().all(|(_, page)| page.status == 200));
        Vec::from_iter(
            pages.into_iter().filter(|(_, page)| page.text.contains("SECRET")).map(|(path, _)| path),
        )
    });
    assert!(open.len() > 15 && open.contains(&starts[1]), "{open:?}");
    assert_eq!(hiding, [""; 0]);
}

#[test]
fn a_search_whose_address_is_edited_starts_again() {
    let server = Server::start();
    let _runner = fill(&server);
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    let page = dashboard.shows("/search?q=hold", &["Found 2 "]);
    let address = format!("/cancel-matches?{}", page.between("./cancel-matches?", '"').replace("&#38;", "&"));
    dashboard.shows(&address, &["Cancel 2 tasks?"]);
    dashboard.shows(&address.replace("&q=hold", "&q=typo"), &["Cancel 1 task?"]);
}

#[test]
#[ignore = "slow"]
fn a_mangled_link_is_never_a_server_error() {
    let server = Server::start();
    let _runner = fill(&server);
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    let pages = [
        "tasks?state=waiting&after=x&task=x",
        "task?id=x&letter=x",
        "dead?task=x&pattern=x",
        "search?q=x&state=dead&search=x",
        "delete?letter=x",
        "requeue?task=x&up_to=x",
        "cancel?id=x&back=x",
        "cancel-matches?search=x",
        "purge?state=x",
        "queue?span=x",
        "election?x=x",
        "shards?x=x",
        "resign?x=x",
    ];
    for page in pages {
        let path = format!("/{page}&{QUEUE}");
        for name in path.split(['?', '&']).filter_map(|pair| Some(pair.split_once('=')?.0)) {
            for value in ["", "%00%0a%ff", "1-99999999999999999999999", "%7D", "a:b:"] {
                let answer = dashboard.visit(&format!("{path}&{name}={value}"));
                assert!(answer.status < 500, "{path}&{name}={value}: {}", answer.text);
            }
        }
    }
}

#[test]
fn a_runner_is_shown_by_its_host_with_the_time_that_its_task_has_run() {
    let server = Server::start();
    let _runner = fill(&server);
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    dashboard.shows(&format!("/tasks?{QUEUE}&state=running"), &["On web-7 for "]);
    dashboard.shows(&format!("/queue?{QUEUE}"), &["Longest wait for a limit", "slowest first", ">100.0%<"]);
    for page in ["/", "/election?group=shop", &format!("/queue?{QUEUE}")] {
        assert!(!dashboard.shows(page, &["web-7"]).text.contains("======<"), "{page}");
    }
}

#[test]
fn a_task_shows_its_idempotency_key_its_expiry_and_its_debouncing() -> TaskResult {
    let server = Server::start();
    let client = Client::builder(server.url(), "shop").connect()?;
    let task = Task::<u32>::new("sync").coalesce_by(|it| format!("page-{it}")).debounce(HOUR, 2 * HOUR);
    let send =
        |expires_at, key| task.prepare(&client).idempotency_key(key, HOUR).expires_at(expires_at).send(&7);
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    let limit = "the latest task per key, after 1h of quiet or 2h at most; its key is page-7";
    for (expires_at, label) in [(SystemTime::now() + HOUR, "Expires"), (SystemTime::now() - HOUR, "Expired")]
    {
        let path = format!("/task?{QUEUE}&id={}", send(expires_at, label)?.id());
        dashboard.shows(&path, &[&format!("<dt>{label}</dt>"), &format!("<code>{label}</code>"), limit]);
    }
    Ok(())
}

#[test]
fn a_form_that_is_submitted_twice_acts_once() {
    let server = Server::start();
    let (runner, _) = fill(&server);
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    for expected in [3, 4] {
        let page = dashboard.get(&format!("/queue?{QUEUE}"));
        let form = format!("{}&once={}", page.form(), page.between("name=\"once\" value=\"", '"'));
        let [first, second] = [(); 2]
            .map(|()| dashboard.send(&format!("POST /run-schedule?{QUEUE}&schedule=rarely"), &[], &form));
        assert_eq!(first.between("Location: ", '\r'), second.between("Location: ", '\r'));
        eventually(CAP, || {
            runner.client().stats().ok().filter(|stats| stats.dead_letters == expected).ok_or("another count")
        });
    }
}

#[test]
fn a_task_that_arrives_just_after_a_pause_is_removed_by_a_cancellation() {
    let server = Server::start();
    let succeed = |_: &Context, (): ()| Ok::<_, String>(());
    let _runner = TaskRunner::builder(server.url(), "shop").task("mail", succeed).start().expect("it starts");
    let client = Client::builder(server.url(), "shop").task("mail").connect().expect("a client");
    for _ in 0..20 {
        client.inspector().resume("queue").expect("it resumes");
        eventually(CAP, || {
            server
                .command(&["INFO", "clients"])
                .text()
                .contains("blocked_clients:1")
                .then_some(())
                .ok_or("no fetch")
        });
        client.inspector().pause("queue").expect("it pauses");
        client.cancel(&client.dispatch("mail", &()).expect("an id")).expect("a reply");
        eventually(CAP, || client.stats().ok().filter(|stats| stats.length == 0).ok_or("it is still listed"));
    }
}

#[test]
fn livez_needs_no_password_host_name_or_redis_and_a_target_may_be_absolute() {
    let dashboard = Dashboard::start("redis://127.0.0.1:1", Some("secret"), &["--path-prefix", "/ops"]);
    for target in ["/livez", "/ops/livez", "http://pod.invalid:8080/livez", "HTTP://localhost/ops/livez?x"] {
        assert_eq!(
            dashboard.send(&format!("GET {target}"), &["Host: pod.invalid"], "").status,
            200,
            "{target}"
        );
    }
    assert_eq!(
        ["http://localhost/ops/", "http://other.invalid/ops/"].map(|target| dashboard.get(target).status),
        [401, 421]
    );
}

#[test]
fn the_task_page_finds_a_dead_letter_of_another_queue() {
    let (server, mail) = (Server::start(), Task::<u32>::new("mail").queue("bulk").retries(0));
    let builder = TaskRunner::builder(server.url(), "shop").add_queue("bulk");
    let runner = builder.task(&mail, |_: &Context, _| Err("no route")).start().expect("it starts");
    let (id, dashboard) =
        (mail.dispatch(runner.client(), &1).expect("an id"), Dashboard::start(&server.url(), None, &[]));
    eventually(CAP, || {
        let page = dashboard.visit(&format!("/task?{QUEUE}&id={id}"));
        (page.text.contains("shop / bulk") && page.text.contains("no route")).then_some(()).ok_or(page)
    });
}

#[test]
fn a_finished_task_is_found_by_its_id_and_its_payload_stays_text_or_hidden() -> TaskResult {
    let (server, echo) = (Server::start(), Task::<String>::new("echo").returning::<String>(HOUR));
    let runner = TaskRunner::builder(server.url(), "shop")
        .host("web-7")
        .queue(Queue::default().keep_finished(Retention::unlimited()))
        .task_with_result(&echo, |_: &Context, text| Ok::<_, String>(text))
        .task("mail", |_: &Context, _: String| Ok::<_, String>(()))
        .start()?;
    let ids = [runner.dispatch("mail", "<b>SECRET")?, echo.dispatch(runner.client(), "<b>SECRET")?];
    for (flags, secrets) in [(&[][..], [1, 2]), (&["--hide-payloads"], [0, 0])] {
        let dashboard = Dashboard::start(&server.url(), None, flags);
        dashboard.shows("/", &["shop / queue"]);
        for (id, secrets) in ids.iter().zip(secrets) {
            dashboard.shows(&format!("/task?{QUEUE}&id={id}"), &["Succeeded", "web-7"]);
            let page = dashboard.visit(&format!("/search?q={id}")).text;
            assert!(page.contains("Finished") && !page.contains("<b>SECRET"), "{page}");
            assert_eq!(page.matches("SECRET").count(), secrets);
        }
        dashboard.shows(&format!("/task?{QUEUE}&id=1-1"), &["Queue::keep_finished"]);
    }
    Ok(())
}
