//! The dashboard's options, probes and exit statuses.

use std::fs;

use crate::harness::{Browser, Redis, http, http_address, http_with, wait_until};

#[test]
fn a_password_protects_the_pages_and_the_metrics() {
    let redis = Redis::start();
    fs::write(redis.file("password"), "secret\n").expect("a writable directory");
    for (option, variable) in [("", "secret"), ("--password-file password", "overridden")] {
        let address = http_address();
        let dashboard = redis.cli(format!("dashboard --listen {address} {option}"));
        let _dashboard = dashboard.env("TASKRUNNER_DASHBOARD_PASSWORD", variable).spawn();
        let metrics =
            |token| http_with(&address, "GET /metrics", &[&format!("Authorization: Bearer {token}")], "");
        assert_eq!([http(&address, "GET /metrics").status, metrics("wrong").status], [401, 401]);
        wait_until(|| metrics("secret").status == 200);

        let mut browser = Browser::new(&address);
        assert_eq!(browser.submit_with("", "", &["password=wrong"]).status, 401);
        assert_eq!(browser.submit_with("", "", &["password=secret"]).status, 303);
        browser.sees("", 200, "");
        assert_eq!(browser.submit("", "sign-out").status, 303);
        browser.sees("", 401, "");
        wait_until(|| metrics("wrong").status == 429);
    }
}

#[test]
fn a_proxy_may_use_another_host_name_and_a_path() {
    let (redis, address) = (Redis::start(), http_address());
    let options = "--no-auth --path-prefix /ops --allow-host a.invalid --allow-host b.invalid";
    let _dashboard = redis.cli(format!("dashboard --listen {address} {options}")).spawn();
    for (request, host, status) in [
        ("GET /ops/", "a.invalid", 200),
        ("HEAD /ops/", "b.invalid", 200),
        ("GET /ops/metrics", "localhost", 200),
        ("GET /ops/", "c.invalid", 421),
        ("GET /ops", "localhost", 303),
        ("GET /metrics", "localhost", 404),
        ("PUT /ops/", "localhost", 405),
    ] {
        wait_until(|| http_with(&address, request, &[&format!("Host: {host}")], "").status == status);
    }
    for (asset, kind) in
        [("style.css", "text/css"), ("live.js", "text/javascript"), ("icon.svg", "image/svg")]
    {
        let response = http(&address, &format!("GET /ops/{asset}"));
        assert!(response.status == 200 && response.content_type.starts_with(kind));
    }
}

#[test]
fn the_liveness_probe_needs_no_password_and_no_server() {
    let (redis, address) = (Redis::start(), http_address());
    let line = format!("dashboard --listen {address} --path-prefix /ops --redis {}", redis.unreachable_url());
    let _dashboard = redis.cli(line).env("TASKRUNNER_DASHBOARD_PASSWORD", "secret").spawn();
    for request in ["GET /livez", "HEAD /livez", "GET /ops/livez"] {
        assert_eq!(http_with(&address, request, &["Host: a.invalid"], "").status, 200);
    }
}

#[test]
fn the_dashboard_outlasts_an_outage_and_ends_on_a_signal() {
    let redis = Redis::start();
    for signal in ["TERM", "INT"] {
        let address = http_address();
        let dashboard =
            redis.cli(format!("dashboard --listen {address} --redis {}", redis.unreachable_url()));
        let dashboard = dashboard.spawn();
        assert_eq!(http(&address, "GET /metrics").status, 503);
        dashboard.signal(signal);
        dashboard.exits(0);
    }
    let line = || format!("dashboard --listen {}", http_address());
    redis.cli(format!("{} --password-file missing", line())).exits(2);
    redis.cli(format!("{} --redis nonsense://", line())).exits(2);
    #[cfg(target_os = "linux")]
    redis.shell(&format!("{} >/dev/full", line())).exits(1);
}

#[test]
fn the_demo_serves_a_dashboard_on_a_server_of_its_own() {
    let (redis, address) = (Redis::start(), http_address());
    let demo = || redis.cli(format!("demo --dashboard --listen {address}"));
    demo().env("PATH", &redis.file("missing").display().to_string()).exits(1);
    let _demo = demo().env("PATH", &redis.path_for_demo()).spawn();
    Browser::new(&address).sees("", 401, "");
    wait_until(|| http(&address, "GET /metrics").status == 200);
    assert_eq!(redis.command("DBSIZE"), Some(0));
}

#[test]
fn without_a_password_the_printed_address_signs_in() {
    let (redis, address) = (Redis::start(), http_address());
    let dashboard = redis.cli(format!("dashboard --listen {address}")).spawn();
    let mut browser = Browser::new(&address);
    browser.sees("", 401, "");
    wait_until(|| http(&address, "GET /metrics").status == 200);

    browser.follow_printed_address(|| dashboard.stdout());
    browser.sees("", 200, "");
}
