//! The dashboard in headless Chromium. `tests/browser.sh` runs these tests.

mod access;
mod browser;
mod elections;
mod jobs;
mod live;
mod on_call;
mod queues;
mod search;
mod servers;
mod shop;
mod webdriver;

/// Adds markup that would break out of text, attributes, titles and URLs. [`browser::Browser::shows`] fails if the
/// element `x-bad` appears.
fn marked(name: &str) -> String {
    format!("{name}\"'></title></pre><x-bad>&amp;#?=%2F+é")
}
