//! What a visitor does and sees.

use harness::{CAP, eventually};
use serde_json::{Value, json};

use crate::webdriver::Session;

pub(crate) const TAB: &str = "\u{e004}";
pub(crate) const ENTER: &str = "\u{e007}";

pub(crate) struct Browser {
    session: Session,
    has_javascript: bool,
}

impl Browser {
    pub(crate) fn start() -> Self {
        Self { session: Session::start(), has_javascript: true }
    }

    /// The pages' scripts are blocked. Those of the test still run.
    pub(crate) fn without_javascript() -> Self {
        let browser = Self { has_javascript: false, ..Self::start() };
        browser.emulate("setScriptExecutionDisabled", json!({"value": true}));
        browser
    }

    /// If the address has a secret, this returns once that has signed the browser in.
    #[track_caller]
    pub(crate) fn open(&self, url: &str) -> &Self {
        self.session.command("url", json!({"url": url})).expect("the page loads");
        let Some((_, secret)) = url.split_once("#secret=") else { return self };
        if !self.has_javascript {
            self.fill("password", secret).press(&[ENTER]);
        }
        self.wait_until("document.readyState == 'complete' && !document.getElementById('password')")
    }

    /// Sends a command such as `back` or `refresh`.
    #[track_caller]
    pub(crate) fn go(&self, command: &str) -> &Self {
        self.session.command(command, json!({})).expect("the page loads");
        self
    }

    /// Waits until the page shows these texts, while it asks the dashboard far more often than it would.
    #[track_caller]
    pub(crate) fn updates_to(&self, texts: &[&str]) -> &Self {
        eventually(CAP, || self.find_texts(texts).inspect_err(|_| self.hasten_update()));
        self.shows(texts)
    }

    /// Like `updates_to`, until this text is gone.
    #[track_caller]
    pub(crate) fn drops(&self, text: &str) -> &Self {
        eventually(CAP, || {
            self.hasten_update();
            self.text().and_then(|page| if page.contains(text) { Err(page) } else { Ok(self) })
        })
    }

    #[track_caller]
    pub(crate) fn lacks(&self, text: &str) -> &Self {
        let page = eventually(CAP, || self.text());
        assert!(!page.contains(text), "{text} in: {page}");
        self
    }

    /// Sets the clock of the page's script forward.
    #[track_caller]
    pub(crate) fn skip_a_minute(&self) -> &Self {
        self.eval("void (Date.now = (now => () => now() + 60000)(Date.now))");
        self
    }

    fn hasten_update(&self) {
        // It fails if the page is replaced meanwhile.
        self.run("document.dispatchEvent(new Event('visibilitychange'))", &[]).ok();
    }

    #[track_caller]
    pub(crate) fn eval(&self, expression: &str) -> Value {
        // It fails if the page is replaced meanwhile.
        eventually(CAP, || self.run(&format!("return {expression}"), &[]))
    }

    #[track_caller]
    pub(crate) fn emulate(&self, command: &str, parameters: Value) {
        let body = json!({"cmd": format!("Emulation.{command}"), "params": parameters});
        self.session.command("goog/cdp/execute", body).expect("Chromium can emulate it");
    }

    /// Waits until all the texts are visible. Checks that no markup was injected, and that the page fits the window.
    #[track_caller]
    pub(crate) fn shows(&self, texts: &[&str]) -> &Self {
        eventually(CAP, || self.find_texts(texts));
        let checks = "[document.querySelectorAll('x-bad').length, \
            document.documentElement.scrollWidth - document.documentElement.clientWidth]";
        assert_eq!(
            self.eval(checks),
            json!([0, 0]),
            "injected elements and overflow, on the page with {texts:?}"
        );
        self
    }

    /// Waits while a search gets further. The time limit applies to each step, since the whole can take longer on a busy machine.
    #[track_caller]
    pub(crate) fn wait_for_search(&self, total: u64) {
        let mut examined = 0;
        while examined < total {
            examined = eventually(CAP, || {
                let page = self.text()?;
                let rest = page.split_once(" in the first ").or(page.split_once(" among "));
                let count = rest.and_then(|(_, rest)| rest.split(' ').next()?.replace(',', "").parse().ok());
                count.filter(|count| *count > examined).ok_or(format!("the search stands still: {page}"))
            });
        }
    }

    #[track_caller]
    pub(crate) fn reload_until(&self, texts: &[&str]) -> &Self {
        eventually(CAP, || {
            self.find_texts(texts).inspect_err(|_| drop(self.session.command("refresh", json!({}))))
        });
        self.shows(texts)
    }

    /// Clicks the first link or button whose label starts like this, and waits for the next page.
    #[track_caller]
    pub(crate) fn click(&self, label: &str) -> &Self {
        self.click_in_row("", label)
    }

    /// Clicks an element with the mouse, and stays on the page.
    #[track_caller]
    pub(crate) fn click_on(&self, selector: &str) -> &Self {
        eventually(CAP, || {
            let found =
                self.session.command("element", json!({"using": "css selector", "value": selector}))?;
            let id = found.as_object().and_then(|element| element.values().next()?.as_str());
            self.session.command(&format!("element/{}/click", id.ok_or("no element")?), json!({}))
        });
        self
    }

    /// Like `click`, in the table row that has this text.
    #[track_caller]
    pub(crate) fn click_in_row(&self, row: &str, label: &str) -> &Self {
        let find = "const [row, label] = arguments; window.isOld = true; \
            return [...document.querySelectorAll('a, button')].find((it) => it.innerText.trim().startsWith(label) \
            && (!row || it.closest('tr')?.innerText.includes(row))) ?? document.body.innerText";
        eventually(CAP, || {
            let found = self.run(find, &[row, label])?;
            let id = found.as_object().and_then(|element| element.values().next()?.as_str());
            self.session
                .command(&format!("element/{}/click", id.ok_or(format!("no {label} in {found}"))?), json!({}))
        });
        self.wait_until("!window.isOld && document.readyState == 'complete'")
    }

    #[track_caller]
    pub(crate) fn wait_until(&self, condition: &str) -> &Self {
        eventually(CAP, || (self.eval(condition) == true).then_some(self).ok_or(condition))
    }

    #[track_caller]
    pub(crate) fn fill(&self, field: &str, text: &str) -> &Self {
        self.eval(&format!("document.querySelector('input[name={field}]').focus()"));
        let body = json!({"cmd": "Input.insertText", "params": {"text": text}});
        self.session.command("goog/cdp/execute", body).expect("it is typed");
        self
    }

    #[track_caller]
    pub(crate) fn press(&self, keys: &[&str]) -> &Self {
        let strokes =
            keys.iter().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": Value::from_iter(strokes)});
        self.session.command("actions", json!({"actions": [keyboard]})).expect("the keys are pressed");
        self
    }

    fn text(&self) -> Result<String, String> {
        let page = self.run(
            r"return document.readyState == 'complete' && document.body.innerText.replace(/\s+/g, ' ')",
            &[],
        )?;
        Ok(page.as_str().ok_or("the page is loading")?.to_owned())
    }

    fn find_texts(&self, texts: &[&str]) -> Result<(), String> {
        let page = self.text()?;
        texts
            .iter()
            .find(|text| !page.contains(**text))
            .map_or(Ok(()), |text| Err(format!("no {text} in: {page}")))
    }

    fn run(&self, script: &str, args: &[&str]) -> Result<Value, String> {
        self.session.command("execute/sync", json!({"script": script, "args": args}))
    }
}
