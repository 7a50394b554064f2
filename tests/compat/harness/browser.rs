//! A visitor of the dashboard. Only this file knows its markup, so the pages can change.
//!
//! A page is named relative to the root, such as `queue?group=example`. A target, such as `delete?task=mail&pattern`,
//! selects a link or a form that has this route and at least these parameters. One without a value may have any.

use harness::eventually;

use super::http::{Response, http_with};
use super::{LIMIT, wait_for};

pub(crate) struct Browser {
    address: String,
    /// Empty, unless a secret has signed in.
    directory: String,
    cookie: Option<String>,
}

pub(crate) struct Page {
    /// Its name after any redirects.
    pub(crate) location: String,
    pub(crate) body: String,
}

impl Browser {
    pub(crate) fn new(address: &str) -> Self {
        Self { address: address.to_owned(), directory: String::new(), cookie: None }
    }

    /// Waits for the address in the dashboard's output, and signs in with its secret, as a browser's script does.
    #[track_caller]
    pub(crate) fn follow_printed_address(&mut self, output: impl Fn() -> String) {
        let secret = wait_for(|| Some(output().split_once("#secret=")?.1.split_once('\n')?.0.to_owned()));
        let form = format!("password={secret}");
        // The session is limited to a directory, to which the form is passed on.
        let passed_on = self.send("POST", "", &form);
        let target = passed_on.header("Location").expect("a redirect");
        self.directory = format!("{}/", target.split('/').nth(1).expect("a directory"));
        let response = self.send("POST", "", &form);
        self.keep_cookie(&response);
    }

    /// Loads a page until it has this status and contains the text. A busy machine can cause an error page.
    #[track_caller]
    pub(crate) fn sees(&self, page: &str, status: u16, text: &str) {
        eventually(LIMIT, || match self.send("GET", page, "") {
            found if found.status == status && found.body.contains(text) => Ok(()),
            found => Err(format!("{page}: {} {}", found.status, found.body)),
        });
    }

    /// Loads a page until it contains the text. Follows redirects, and lets a search finish.
    #[track_caller]
    pub(crate) fn open(&self, page: &str, text: &str) -> Page {
        let mut location = page.to_owned();
        eventually(LIMIT, || {
            let found = self.send("GET", &location, "");
            match found.header("Location") {
                Some(target) => target.clone_into(&mut location),
                None if found.body.contains("id=\"continues\"") => {}
                None if found.status == 200 && found.body.contains(text) => {
                    return Ok(Page { location: location.clone(), body: found.body });
                }
                // A search never returns to a queue that has timed out, so this starts a new one.
                None => page.clone_into(&mut location),
            }
            Err(format!("{page}: {} {}", found.status, found.body))
        })
    }

    /// Waits for a link to the target on a page, and returns where it leads.
    #[track_caller]
    pub(crate) fn link(&self, page: &str, target: &str) -> String {
        self.find(page, "<a ", "href", target).0
    }

    /// Waits for a form for the target on a page, and posts it with its hidden fields.
    #[track_caller]
    pub(crate) fn submit(&mut self, page: &str, target: &str) -> Response {
        self.submit_with(page, target, &[])
    }

    /// Like [`submit`](Self::submit), with fields such as `password=secret` that are added or replace hidden ones.
    #[track_caller]
    pub(crate) fn submit_with(&mut self, page: &str, target: &str, typed: &[&str]) -> Response {
        let (action, form) = self.find(page, "<form ", "action", target);
        let inputs = form.split("</form>").next().unwrap_or_default().split("<input ").skip(1);
        let hidden = inputs.filter_map(|input| Some((attribute(input, "name")?, attribute(input, "value")?)));
        let kept = hidden.filter(|(name, _)| !typed.iter().any(|it| it.starts_with(&format!("{name}="))));
        let mut fields: Vec<_> = kept.map(|(name, value)| format!("{name}={}", encode(&value))).collect();
        fields.extend(typed.iter().map(|field| (*field).to_owned()));
        let response = self.send("POST", &action, &fields.join("&"));
        self.keep_cookie(&response);
        response
    }

    fn keep_cookie(&mut self, response: &Response) {
        if let Some(cookie) = response.header("Set-Cookie").and_then(|cookie| cookie.split(';').next()) {
            self.cookie = Some(format!("Cookie: {cookie}"));
        }
    }

    /// Returns the address in the first matching tag, and the markup from there to the next such tag.
    #[track_caller]
    fn find(&self, page: &str, tag: &str, name: &str, target: &str) -> (String, String) {
        eventually(LIMIT, || {
            let body = self.send("GET", page, "").body;
            let found = body.split(tag).skip(1).find_map(|markup| {
                let address = attribute(markup, name)?.trim_start_matches("./").to_owned();
                selects(target, &address).then(|| (address, markup.to_owned()))
            });
            found.ok_or_else(|| format!("{page} has nothing for {target}: {body}"))
        })
    }

    #[track_caller]
    fn send(&self, method: &str, page: &str, body: &str) -> Response {
        let mut headers = Vec::from_iter(self.cookie.as_deref());
        headers.extend((method == "POST").then_some("Content-Type: application/x-www-form-urlencoded"));
        let request = format!("{method} /{}{}", self.directory, page.trim_start_matches("./"));
        http_with(&self.address, &request, &headers, body)
    }
}

fn selects(target: &str, address: &str) -> bool {
    let [(route, wanted), (found, query)] =
        [target, address].map(|it| it.split_once('?').unwrap_or((it, "")));
    let has = |wanted| query.split('&').any(|pair| pair == wanted || pair.split('=').next() == Some(wanted));
    route == found && wanted.split_terminator('&').all(has)
}

/// Reads an attribute of the tag whose name ends where the markup begins.
fn attribute(markup: &str, name: &str) -> Option<String> {
    let (_, rest) = markup.split('>').next()?.split_once(&format!("{name}=\""))?;
    Some(rest.split('"').next()?.replace("&#38;", "&").replace("&amp;", "&"))
}

fn encode(value: &str) -> String {
    value.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
