//! The dashboard is safe by default.

use std::time::Duration;

use std::fs;
use std::io::{Read, Write};

use harness::Server;
use harness::command_line::{refused, taskrunner};
use harness::dashboard::{Dashboard, PASSWORD_VARIABLE};
use rustix::process::Signal;
use taskrunner::election::Shards;
use taskrunner::runner::{Context, Task, TaskRunner, TaskState};

const QUEUE: &str = "/queue?group=shop&queue=queue";
const PAUSE: &str = "POST /pause?group=shop&queue=queue";

fn shop(server: &Server) -> TaskRunner {
    let builder = TaskRunner::builder(server.url(), "shop");
    builder
        .task(Task::new("mail").retries(0), |_: &Context, (): ()| Err("bounced"))
        .start()
        .expect("it starts")
}

fn is_paused(runner: &TaskRunner) -> bool {
    runner.client().stats().expect("stats").is_paused
}

#[test]
fn unsafe_or_invalid_options_prevent_the_start() {
    let server = Server::start();
    let taken = server.address().to_string();
    // The port is taken, so nothing listens even if the guard is broken.
    let public = format!("0.0.0.0:{}", server.port());
    for (listen, args, password, expected) in [
        (&public, &[][..], None, "needs a password"),
        (&public, &["--no-auth"], None, "needs a password"),
        (&taken, &["--no-auth"], Some("hunter2"), "a password is set too"),
        (&taken, &[], None, "cannot listen"),
        (&taken, &[], Some(" \n"), "is empty"),
        (&taken, &[], Some("hunter2\nhunter2"), "single line"),
        (&taken, &["--password-file", "hunter2"], None, "cannot read the file"),
        (&taken, &["--path-prefix", "/a/../b"], None, "expected a path"),
        (&taken, &["--allow-host", "*"], None, "expected one host name"),
    ] {
        let mut command = taskrunner(&["dashboard", "--redis", &server.url(), "--listen", listen]);
        command.args(args).env_remove(PASSWORD_VARIABLE).envs(password.map(|it| (PASSWORD_VARIABLE, it)));
        let message = refused(command);
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn without_a_password_a_new_secret_guards_all_but_the_metrics_which_have_no_payload_or_error() {
    let mut server = Server::start();
    let runner = TaskRunner::builder(server.url(), "shop")
        .task(Task::new("mail").retries(0).concurrency_by(1, String::clone), |_: &Context, to: String| {
            Err(to)
        })
        .start()
        .expect("it starts");
    runner.dispatch("mail", "PRIVATE").expect("an id");
    let [mut dashboard, other] =
        [(); 2].map(|()| Dashboard::start(&server.url(), None, &["--allow-changes"]));
    dashboard.shows("/", &["new dead letters", "PRIVATE"]);
    assert_ne!(dashboard.fragment, other.fragment);

    let (secret, cookie) = (dashboard.fragment.replace("#secret=", ""), dashboard.session.take());
    for path in ["/", QUEUE, "/~guess/", "/search?q=mail", "/ping", &format!("/?secret={secret}")] {
        let answer = dashboard.get(path);
        assert_eq!(answer.status, 401, "{path}");
        assert!(!answer.text.contains("PRIVATE") && !answer.text.contains('~'), "{answer:?}");
    }
    let form = dashboard.get("/").form();
    assert_eq!(dashboard.send(PAUSE, &[], &form).status, 401);
    assert!(!is_paused(&runner));
    // More than would lock out a password.
    for _ in 0..11 {
        let answer = dashboard.send("POST /", &[], &format!("{form}&password=wrong"));
        assert!(answer.status == 401 && !answer.text.contains('~'), "{answer:?}");
    }
    assert_ne!(Some(dashboard.sign_in(&secret)), cookie);

    assert_eq!(dashboard.get("/livez").status, 200);
    let metrics = dashboard.shows("/metrics", &["200 OK", "dead_letters"]);
    assert!(!metrics.text.contains("PRIVATE"), "{metrics:?}");
    server.kill();
    assert!(dashboard.get("/metrics").text.ends_with("\r\n\r\nRedis is unavailable\n"));
    assert!(!dashboard.process.stderr().contains(&secret));
}

#[test]
fn a_change_needs_a_post_with_the_token_from_the_same_origin() {
    let server = Server::start();
    let (runner, dashboard) = (shop(&server), Dashboard::start(&server.url(), None, &["--allow-changes"]));
    let form = dashboard.shows(QUEUE, &["Pause queue"]).form();
    for body in ["", "csrf=", &format!("csrf={}", "0".repeat(32))] {
        assert_eq!(dashboard.send(PAUSE, &[], body).status, 403, "{body}");
    }
    assert_eq!(dashboard.send(PAUSE, &["Sec-Fetch-Site: same-site"], &form).status, 403);
    assert_eq!(dashboard.get(&format!("/pause?group=shop&queue=queue&{form}")).status, 400);
    assert!(!is_paused(&runner));
    assert_eq!(dashboard.send(PAUSE, &[], &form).status, 303);
    assert!(is_paused(&runner));
}

#[test]
fn without_allow_changes_even_a_valid_form_is_refused() {
    let server = Server::start();
    let (runner, dashboard) = (shop(&server), Dashboard::start(&server.url(), Some("hunter2"), &[]));
    let cookie = dashboard.sign_in("hunter2");
    let answer = dashboard.send(PAUSE, &[&cookie], &dashboard.send("GET /", &[&cookie], "").form());
    assert!(answer.status == 403 && answer.text.contains("is read-only"), "{answer:?}");
    assert!(!is_paused(&runner));
}

#[test]
#[ignore = "slow"]
fn the_password_is_the_same_however_an_editor_has_saved_its_file() {
    let server = Server::start();
    let file = server.dir().join("password");
    for (editor, bytes) in harness::editors::as_editors_save("hunter2\n") {
        fs::write(&file, bytes).expect("it is written");
        let dashboard =
            Dashboard::start(&server.url(), None, &["--password-file", file.to_str().expect("UTF-8")]);
        let status = |headers| dashboard.send("GET /metrics", headers, "").status;
        assert_eq!([status(&[]), status(&["Authorization: Bearer hunter2"])], [401, 200], "{editor}");
    }
}

#[test]
fn the_password_guards_pages_actions_and_metrics_and_guessing_is_throttled() {
    let server = Server::start();
    let file = server.dir().join("password");
    fs::write(&file, "hunter2\n").expect("it is written");
    let args = ["--allow-changes", "--password-file", file.to_str().expect("UTF-8")];
    let (runner, dashboard) = (shop(&server), Dashboard::start(&server.url(), Some("overridden"), &args));
    for path in ["/", QUEUE, "/metrics", "/resign?group=shop"] {
        assert_eq!(dashboard.get(path).status, 401, "{path}");
    }
    let (public_form, cookie) = (dashboard.get("/").form(), dashboard.sign_in("hunter2"));
    assert_eq!(dashboard.send(PAUSE, &[], &public_form).status, 401);
    assert_eq!(dashboard.send(PAUSE, &[&cookie], &public_form).status, 403);
    assert!(!is_paused(&runner));
    let over_tls =
        dashboard.send("POST /", &["Origin: https://localhost"], &(public_form + "&password=hunter2"));
    assert!(over_tls.text.contains("; HttpOnly; SameSite=Lax; Secure\r\n"), "{over_tls:?}");

    let metrics =
        |password| dashboard.send("GET /metrics", &[&format!("Authorization: Bearer {password}")], "").status;
    assert_eq!(metrics("hunter2"), 200);
    assert_eq!(["overridden"; 10].map(metrics), [401; 10]);
    assert_eq!(metrics("hunter2"), 429);

    let page = dashboard.send("GET /", &[&cookie], "");
    assert_eq!(page.status, 200);
    dashboard.send("POST /sign-out", &[&cookie], &page.form());
    assert_eq!(dashboard.send("GET /", &[&cookie], "").status, 401);
}

#[test]
fn only_known_host_names_and_paths_under_the_prefix_are_served() {
    let server = Server::start();
    let args = ["--no-auth", "--allow-host", "ops.test", "--path-prefix", "a/b/"];
    let dashboard = Dashboard::start(&server.url(), None, &args);
    let status = |host| dashboard.send("GET /a/b/", &[&format!("Host: {host}")], "").status;
    assert_eq!(["OPS.test:443", "localhost:1", "127.0.0.1", "[::1]", "[::1]:80"].map(status), [200; 5]);
    assert_eq!(["other.test", "localhost.test", "127.0.0.1.test", "a.ops.test", ""].map(status), [421; 5]);
    assert_eq!(["/", "/metrics", "/a/bmetrics", "/a/b/c/"].map(|path| dashboard.get(path).status), [404; 4]);
    assert_eq!(dashboard.get("/a/b").between("Location: ", '\r'), "/a/b/");
}

#[test]
fn requests_are_bounded_in_size_and_time_and_bad_ones_get_an_error() {
    let server = Server::start();
    let mut dashboard = Dashboard::start(&server.url(), None, &[]);
    let mut slow = [(); 10].map(|()| dashboard.connect());
    for stream in &mut slow {
        stream
            .write_all(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nhalf")
            .expect("it is sent");
    }
    for (line, header, status) in [
        ("GET /", "A: b", 200),
        ("GET /", &format!("A: {}", "b".repeat(30_000)), 431),
        ("POST /", "Content-Length: 16385", 413),
        ("POST /", "Content-Length: -1", 400),
        ("POST /", "Transfer-Encoding: chunked", 411),
        ("DELETE /", "A: b", 405),
        ("GET /queue?group=", "A: b", 400),
        ("GET /tasks?group=a&queue=b&state=%ff", "A: b", 400),
        ("GET /queue?group=a&queue=b", "A: b", 404),
        ("GET /election?group=a", "A: b", 404),
    ] {
        assert_eq!(dashboard.send(line, &[header], "").status, status, "{line} {header:.30}");
    }
    assert_eq!(slow[0].read(&mut [0]).expect("the server hangs up"), 0);
    dashboard.process.signal(Signal::TERM);
    assert!(dashboard.process.wait().success());
}

#[test]
fn a_redis_that_hangs_is_reported_without_its_password() {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "viewer", "on", ">hunter2", "~*", "+@all"]);
    server.freeze();
    let dashboard = Dashboard::start(&format!("redis://viewer:hunter2@{}", server.address()), None, &[]);
    for answer in ["/", "/metrics"].map(|path| dashboard.get(path)) {
        assert!(answer.status == 503 && !answer.text.contains("hunter2"), "{answer:?}");
    }
    server.thaw();
    dashboard.shows("/", &["no groups yet", &format!("redis://{}", server.address())]);
}

#[test]
fn every_page_works_for_the_guides_redis_user_who_cannot_write() {
    let server = Server::start();
    let acl = include_str!("../../../../src/guide/dashboard.md")
        .lines()
        .find(|line| line.starts_with("ACL SETUSER"));
    assert_eq!(server.command(&Vec::from_iter(acl.expect("the guide has it").split(' '))).text(), "OK");
    let _shards = Shards::builder(server.url(), "feeds", ["news"]).start().expect("it starts");
    let runner = shop(&server);
    let sent = runner.client().prepare("mail").send(&()).expect("it is sent");
    let dashboard = Dashboard::start(&format!("redis://dashboard:password@{}", server.address()), None, &[]);
    dashboard.shows("/", &["bounced", "1 shard on 1 instance", "unsafe persistence"]);
    let lists = TaskState::ALL.iter().map(|state| format!("tasks?state={state}&"));
    let others =
        ["queue?", "dead?", "election?", "metrics?", &format!("task?id={}&", sent.id())].map(String::from);
    for page in lists.chain(others) {
        let answer = dashboard.get(&format!("/{page}group=shop&queue=queue"));
        assert_eq!(answer.status, 200, "{page}: {}", answer.text);
    }
    assert_eq!(dashboard.get("/task?group=shop&queue=queue&id=1-0").status, 404);
}

#[test]
fn a_deletion_takes_no_more_than_its_confirmation_showed() {
    let server = Server::start();
    let (runner, dashboard) = (shop(&server), Dashboard::start(&server.url(), None, &["--allow-changes"]));
    let message = r#"{"task_name":"mail","payload":"for-ada"}"#;
    let [letter, ..] = [("1-0", "shop"), ("2-0", "audit"), ("3-0", "shop")].map(|(id, group)| {
        let fields = ["payload", message, "id", id, "attempts", "1", "group", group, "error", "bounced"];
        server.command(&[&["XADD", "shop:queue:dead", "*"], &fields[..]].concat()).text().to_owned()
    });
    let page = dashboard.shows("/delete?group=shop&queue=queue", &["Delete 2 dead letters?"]);
    dashboard.shows(&format!("/task?group=shop&queue=queue&id=9-9&letter={letter}"), &["bounced", "for-ada"]);
    assert_eq!(dashboard.get("/delete?group=shop&queue=queue&id=1-0").status, 400);
    assert!(dashboard.confirm(&page).contains("Deleted 2 dead letters"));
    assert_eq!(server.command(&["XLEN", "shop:queue:dead"]).int(), 1);

    let send = || runner.client().prepare("mail").queue("bulk").send(&()).expect("it is sent");
    send();
    let page = dashboard.shows("/purge?group=shop&queue=bulk&state=waiting", &["(1 now)"]);
    // A purge tells arrivals apart by the millisecond.
    std::thread::sleep(Duration::from_millis(2));
    let later = send();
    assert!(dashboard.confirm(&page).contains("Deleted 1 task"));
    assert_eq!(server.command(&["XRANGE", "shop:bulk", "-", "+"]).list()[0].list()[0].text(), later.id());

    let delay = || {
        runner
            .client()
            .prepare("mail")
            .queue("bulk")
            .delay(Duration::from_secs(3600))
            .send(&())
            .expect("it is sent")
    };
    (0..20).for_each(|_| _ = delay());
    let page = dashboard.shows("/purge?group=shop&queue=bulk&state=delayed", &["(20 now)"]);
    delay();
    assert!(dashboard.confirm(&page).contains("has grown to 21 tasks"));
}
