//! Signing in, and what other sites can do with a visitor's browser.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use crossbeam_channel::{Receiver, unbounded};
use harness::CAP;

use crate::browser::{Browser, ENTER};
use crate::marked;
use crate::shop::Shop;

/// Serves one page on another port. Browsers send the dashboard's cookie with its requests, as from a sibling domain.
/// Returns its address, and the head of each request.
fn other_site(html: String) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    let (sender, requests) = unbounded();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            // The browser also opens connections that it never uses.
            if !head.is_empty() {
                sender.send(head).ok();
                write!(stream, "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n{html}").ok();
            }
        }
    });
    (url, requests)
}

#[test]
fn without_a_password_only_the_printed_address_signs_in() {
    let (shop, browser) = (Shop::start(), Browser::start());
    shop.dispatch("mail", "private");
    shop.wait_until(|stats| stats.dead_letters == 1);
    let dashboard = &shop.dashboard;
    browser.open(&format!("{}search?q=private", dashboard.url)).shows(&["Sign in"]).lacks("private");
    browser.fill("password", "guess").press(&[ENTER]).shows(&["Wrong secret"]);

    // The second time, the browser has a session already.
    for _ in 0..2 {
        browser.open(&dashboard.url).open(&dashboard.link("")).shows(&["private", "Sign out"]);
    }
    let address = browser.eval("location.href").as_str().expect("an address").to_owned();
    assert!(!address.contains(&dashboard.fragment["#secret=".len()..]), "{address}");

    // The form of an earlier start has another token, and somebody may paste the whole address into it.
    browser.open(&dashboard.url).eval("document.querySelector('[name=csrf]').value = 'outdated'");
    browser.fill("password", &dashboard.link("")).press(&[ENTER]).shows(&["Sign out"]);

    // Any user of the machine could run this site.
    let (url, requests) = other_site(String::new());
    browser.open(&url);
    let request = requests.recv_timeout(CAP).expect("a request");
    assert!(!request.contains("taskrunner_session"), "{request}");
    browser.open(&address).click("Sign out").open(&address).shows(&["Sign in"]);
}

#[test]
fn under_a_prefix_a_wrong_password_and_a_cross_site_form_are_refused() {
    let password = marked("hunter2");
    let shop =
        Shop::with(Some(&password), &["--allow-changes", "--path-prefix", "/ops/tasks"], |builder| builder);
    let browser = Browser::start();
    browser.open(&shop.queue_url()).fill("password", "hunter2").press(&[ENTER]).shows(&["Wrong password"]);
    browser.fill("password", &password).press(&[ENTER]).shows(&[&marked("orders"), "Live"]);

    let inline = "(document.body.append(Object.assign(document.createElement('script'), {text: 'window.ran = 1'})), window.ran)";
    assert!(browser.eval(inline).is_null(), "the content security policy allows inline scripts");

    // Even with a leaked token.
    let (action, token) = (
        shop.queue_url().replace("/queue?", "/pause?"),
        browser.eval("document.querySelector('[name=csrf]').value"),
    );
    let form =
        format!("<form method=post action='{action}'><button name=csrf value={token}>Win</button></form>");
    browser.open(&other_site(form).0).click("Win").shows(&["Request refused", "Sign out"]);
    shop.wait_until(|stats| !stats.is_paused);

    browser.click("Go to the overview").click(&marked("shop")).click("Pause queue").shows(&["is paused"]);
    browser.click("Sign out").open(&shop.queue_url()).shows(&["Dashboard password"]);
}

#[test]
fn a_button_that_has_outlived_its_session_leads_back_to_its_page() {
    let (shop, browser) =
        (Shop::with(Some("hunter2"), &["--allow-changes"], |it| it), Browser::without_javascript());
    browser.open(&shop.queue_url()).fill("password", "hunter2").press(&[ENTER]).shows(&["Pause queue"]);
    // A restart, too, leaves the page with a token of no session.
    browser.eval(
        "(it => (it.open('POST', 'sign-out', false), it.send('csrf=' + document.querySelector('[name=csrf]').value)))\
         (new XMLHttpRequest())",
    );
    browser.click("Pause queue").shows(&["nothing was changed"]).click("Sign in and try again");
    browser.fill("password", "hunter2").press(&[ENTER]).shows(&["Pause queue"]);
    browser.click("Pause queue").shows(&["is paused"]);
}
