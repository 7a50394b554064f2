#![doc = include_str!("guide/links.md")]
#![doc = include_str!("guide/README.md")]

// Each page defines its links as file paths, which work in the repository. `links.md` defines the same names as module
// paths, and takes precedence in rustdoc because it is included first.
macro_rules! pages {
    ($($page:ident)*) => {$(
        #[doc = include_str!("guide/links.md")]
        #[doc = include_str!(concat!("guide/", stringify!($page), ".md"))]
        #[allow(rustdoc::redundant_explicit_links, reason = "they override the file paths")]
        pub mod $page {}
    )*};
}

pages! {
    blocking callbacks checkpoints command_line command_reference crontab dashboard dispatching election
    failover fenced_writes from_go glossary guarantees keys library lifecycle monitoring options performance
    periodic problems production rate_limits redis replacing_your_lock schedulers shards strict tasks testing
    unique workers workflows
}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("../CHANGELOG.md")]
pub mod changelog {}
