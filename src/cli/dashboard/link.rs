//! Addresses of pages.
//!
//! All pages are in one directory and all links are relative, so they work under any path prefix. Names travel in the
//! query, where browsers and proxies leave `/` and `..` alone.

use std::collections::BTreeMap;
use std::fmt;

use super::error::PageError;

/// A page and its parameters. It displays as a relative URL.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) page: String,
    parameters: BTreeMap<String, String>,
}

impl Link {
    pub(crate) fn new(page: &str) -> Self {
        Self::parse(page, b"")
    }

    pub(crate) fn parse(page: &str, query: &[u8]) -> Self {
        Self { page: page.to_owned(), parameters: form_urlencoded::parse(query).into_owned().collect() }
    }

    pub(crate) fn queue(group: &str, queue: &str) -> Self {
        Self::new("queue").with("group", group).with("queue", queue)
    }

    /// Another page of the same group and queue.
    pub(crate) fn to(&self, page: &str) -> Self {
        Self::new(page).with_some("group", self.get("group")).with_some("queue", self.get("queue"))
    }

    /// The same queue's page for the tasks in a state.
    pub(crate) fn tasks(&self, state: &str) -> Self {
        if state == "dead" { self.to("dead") } else { self.to("tasks").with("state", state) }
    }

    /// The same queue's failing tasks, grouped by cause.
    pub(crate) fn causes_of_failing(&self) -> Self {
        self.to("search").with("state", "failing")
    }

    pub(crate) fn is_list(&self) -> bool {
        matches!(&*self.page, "tasks" | "search" | "schedules")
    }

    /// The list that an action returns to.
    pub(crate) fn back(&self) -> Option<Self> {
        let (page, query) = self.get("back")?.strip_prefix("./")?.split_once('?')?;
        Some(Self::parse(page, query.as_bytes())).filter(Self::is_list)
    }

    /// Another page with all the same parameters.
    pub(crate) fn at(&self, page: &str) -> Self {
        Self { page: page.to_owned(), parameters: self.parameters.clone() }
    }

    pub(crate) fn with(&self, name: &str, value: impl ToString) -> Self {
        self.with_some(name, Some(value))
    }

    pub(crate) fn with_some(&self, name: &str, value: Option<impl ToString>) -> Self {
        let mut link = self.clone();
        link.parameters.extend(value.map(|value| (name.to_owned(), value.to_string())));
        link
    }

    pub(crate) fn without(&self, name: &str) -> Self {
        let mut link = self.clone();
        link.parameters.remove(name);
        link
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    pub(crate) fn require(&self, name: &str) -> Result<&str, PageError> {
        let value = self.get(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| PageError::invalid(format!("The parameter “{name}” is missing.")))
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let page: String = form_urlencoded::byte_serialize(self.page.as_bytes()).collect();
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.parameters).finish();
        write!(f, "./{page}{}{query}", if query.is_empty() { "" } else { "?" })
    }
}
